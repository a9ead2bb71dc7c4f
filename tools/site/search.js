// The site's search, as a web worker. scripts.py puts MiniSearch and a stemmer in front of this file.
//
// Zensical's own engine needs every word of a query in one section, so "pod stuck terminating" finds nothing. This one
// ranks the pages by any of the words, and shows the best section of each.

const [LOAD, LOADED, QUERY, RESULT, FAILURE] = [0, 1, 2, 3, 4]; // the types of the search box's messages

// How much a match counts, by the beginning of a page's address. Somebody who searches mostly wants to do something.
const WEIGHTS = [["how-to/", 1], ["tutorial", 1], ["reference/", 0.75], ["design", 0.4], ["", 0.7]];

const STOP_WORDS = new Set(
  "a am an and are as at be by can could did do does for from has have how i if in is it me my of ok on or our should that the to was we what when where which why will with you your".split(" "),
);

// The words of each line stand for each other, because the pages keep to one term for each thing.
const SYNONYMS = `
  volume disk pvc storage
  enlarge increase expand resize bigger larger grow
  rotate change reset
  password credential login
  remove shrink reduce
  delete uninstall wipe
  rollback downgrade undo revert
  upgrade update
  migrate switch import convert
  backup snapshot
  restore recover rescue
  stuck hang waiting
  dead died lost broken
  metrics monitoring prometheus grafana
  tls https ssl certificate cert encrypt
  permission rbac privilege forbidden
  memory ram
  option flag argument cli
  copy replica
  machine worker server host
  limit limitation
  standalone single
  restart reboot
  autoscaler autoscaling hpa
  production prod
  healthy health verify
  application app client
  local laptop minikube`;

// These were chosen with tests/examples/search-queries.tsv. Check other values with queries that are not in that file.
const SYNONYM_WEIGHT = 0.5;
const TITLE_WEIGHT = 1.5;
const PAGE_WEIGHT = 0.6;

const WORD = /[\p{L}\p{N}]+/gu;
const stemOf = (word) => (STOP_WORDS.has(word.toLowerCase()) ? null : stemmer(word));
const textOf = (html) => html.replace(/<[^>]*>|&\w+;/g, " ");
const pageOf = (item) => item.location.split("#")[0];
const synonymGroups = SYNONYMS.trim().split("\n").map((line) => line.match(WORD).map(stemOf));

let items, sections, pages;

function indexOf(documents) {
  const index = new MiniSearch({ fields: ["title", "text"], tokenize: (text) => text.match(WORD) ?? [], processTerm: stemOf });
  index.addAll(documents);
  return index;
}

function load(data) {
  items = data.items;
  sections = indexOf(items.map((item, id) => ({ id, title: textOf(item.title), text: textOf(item.text) })));
  const parts = new Map();
  items.forEach((item) => parts.set(pageOf(item), [...(parts.get(pageOf(item)) ?? []), item]));
  const join = (own, field) => own.map((item) => textOf(item[field])).join(" ");
  pages = indexOf([...parts].map(([id, own]) => ({ id, title: textOf(own[0].title), text: `${join(own, "title")} ${join(own, "text")}` })));
}

// Returns the matches of one word by their IDs. A word that no page has is probably unfinished or mistyped.
function findWord(index, stem) {
  const asItIs = { tokenize: (text) => [text], processTerm: (term) => term, boost: { title: TITLE_WEIGHT } };
  const isUnknown = stem.length > 2 && pages.search(stem, asItIs).length === 0;
  const typed = index.search(stem, { ...asItIs, prefix: isUnknown, fuzzy: isUnknown && stem.length > 4 && 2 });
  const synonyms = synonymGroups.filter((group) => group.includes(stem)).flat();
  const others = synonyms.flatMap((other) => index.search(other, { ...asItIs, boostTerm: () => SYNONYM_WEIGHT }));
  return new Map([...typed, ...others].sort((a, b) => a.score - b.score).map((match) => [match.id, match])); // the best stays
}

// Returns the matches of any of the words, best first, each with its share of the best score. More words count for more.
function find(index, input) {
  const stems = new Set((input.match(WORD) ?? []).map(stemOf).filter(Boolean));
  const words = [...stems].map((stem) => findWord(index, stem));
  const results = [...new Set(words.flatMap((word) => [...word.keys()]))].map((id) => {
    const matches = words.map((word) => word.get(id)).filter(Boolean);
    const score = matches.reduce((sum, match) => sum + match.score, 0) * Math.sqrt(matches.length);
    return { id, score, terms: matches.flatMap((match) => match.terms) };
  });
  results.sort((a, b) => b.score - a.score);
  return results.map((result) => ({ ...result, share: result.score / results[0].score }));
}

// Returns the places of these stems in a piece of HTML, in the form in which the search box highlights them.
function highlight(field, html, stems) {
  const words = [...html.replace(/<[^>]*>|&\w+;/g, (markup) => " ".repeat(markup.length)).matchAll(WORD)];
  const found = words.filter(([word]) => stems.includes(stemOf(word)));
  return { field, value: { highlight: { ranges: found.map(({ 0: word, index }) => ({ start: index, end: index + word.length, value: word.length })) } } };
}

// A page's rank depends on its best section and on the page as a whole, where the words can be in different sections.
function search(input) {
  const wholes = new Map(find(pages, input).map(({ id, share }) => [id, share]));
  const best = new Map();
  for (const section of find(sections, input)) {
    const page = pageOf(items[section.id]);
    const [, weight] = WEIGHTS.find(([start]) => page.startsWith(start));
    if (!best.has(page)) best.set(page, { ...section, rank: weight * (section.share + wholes.get(page) * PAGE_WEIGHT) });
  }
  const results = [...best.values()].sort((a, b) => b.rank - a.rank);
  return results.map(({ id, terms }) => ({ id, matches: ["title", "text"].map((field) => highlight(field, items[id][field], terms)) }));
}

self.onmessage = ({ data: { type, data } }) => {
  try {
    if (type === LOAD) {
      load(data);
      self.postMessage({ type: LOADED });
    } else if (type === QUERY) {
      const found = typeof data.input === "string" ? search(data.input) : [];
      self.postMessage({ type: RESULT, data: { items: found, query: { values: [] }, pagination: { total: found.length } } });
    }
  } catch (error) {
    console.error(error);
    self.postMessage({ type: FAILURE });
  }
};
