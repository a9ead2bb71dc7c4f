// Runs the search of a built site without a browser: node search.js SITE QUERY...
// It loads the site's own web worker and index, and sends the messages that the search box sends.
// For each query, it prints a line of JSON with the addresses of the results in their order.
const fs = require("node:fs");
const vm = require("node:vm");

const [LOAD, QUERY, FAILURE] = [0, 2, 4]; // the types of the worker's messages
const [site, ...queries] = process.argv.slice(2);
const workers = `${site}/assets/javascripts/workers`;
const index = JSON.parse(fs.readFileSync(`${site}/search.json`, "utf8"));

globalThis.self = globalThis;
vm.runInThisContext(fs.readFileSync(`${workers}/${fs.readdirSync(workers)[0]}`, "utf8"));

function send(type, data) {
  return new Promise((resolve, reject) => {
    self.postMessage = (reply) => (reply.type === FAILURE ? reject(new Error("The worker has failed.")) : resolve(reply.data));
    self.onmessage({ data: { type, data } });
  });
}

send(LOAD, index).then(async () => {
  for (const input of queries) {
    const { items } = await send(QUERY, { input });
    console.log(JSON.stringify(items.map(({ id }) => index.items[id].location)));
  }
});
