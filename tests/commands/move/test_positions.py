"""A link never lets a client skip a row, and is as high as it can be."""

from hypothesis import given
from hypothesis import strategies as st

from couchdiscover.commands.move.positions import Link, best_of, chained, thin_out, with_rows

orders = st.integers(1, 12).flatmap(lambda size: st.permutations(range(1, size + 1)))
"""For each row of the old copy, the document's sequence in the other copy."""


def continues_at(links, position):
    return max((link.seq for link in links if link.old_seq <= position), default=0)


def highest_safe(order, position, bound):
    return min([bound, *(seq - 1 for seq in order[position:])])


def links_of(order, bound):
    return with_rows([Link(0, bound)], enumerate(order, 1), bound)


def test_the_example():
    assert best_of(links_of([2, 1, 3, 4], 4)) == [(2, 2), (3, 3), (4, 4)]


@given(orders, st.integers(0, 12))
def test_a_client_continues_right_before_the_first_row_that_it_has_not_seen(order, bound):
    for position in range(len(order) + 1):
        assert continues_at(links_of(order, bound), position) == highest_safe(
            order, position, bound
        )


@given(orders, st.integers(0, 12), st.integers(1, 5))
def test_thinning_between_pages_skips_no_row(order, began, page):
    end, rows = len(order), [*enumerate(order, 1)]
    links = [Link(0, end)]
    for start in range(0, end, page):
        links = thin_out(with_rows(links, rows[start : start + page], end), began, end)
    for position in range(end + 1):
        assert continues_at(links, position) <= highest_safe(order, position, end)
    assert continues_at(links, end) == end


def test_thinning_keeps_the_beginning_of_the_move_and_few_others():
    links = thin_out([Link(seq, seq) for seq in range(100_001)], 70_123, 100_000)
    assert {(70_123, 70_123), (100_000, 100_000)} < {*links}
    assert len(links) < 40


@given(st.permutations(range(1, 9)), st.permutations(range(1, 9)))
def test_links_through_a_copy_that_has_left_skip_no_row(first, second):
    links = chained(links_of(first, 8), links_of(second, 8))
    order = [second[seq - 1] for seq in first]
    for position in range(9):
        assert continues_at(links, position) <= highest_safe(order, position, 8)
    assert continues_at(links, 8) == 8
