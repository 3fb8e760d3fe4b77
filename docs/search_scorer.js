// Sphinx gives all matches in headings the same score, and then sorts by title. Rank the manual above the rest.
var Scorer = {
  score: ([page, , , , score]) => (/^(reference\/|decisions\/|BENCHMARKS$)/.test(page) ? score - 3 : score),

  // The weights are Sphinx's own: a scorer replaces all of them.
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
};
