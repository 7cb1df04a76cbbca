// Ranks the entries of the command palette and the namespace picker.

export interface Searchable {
  label: string;
  /** Words that also select the entry, such as its kind, short names and namespace. In lower case. */
  keywords?: readonly string[];
}

/** The entries that match every word of the query, best first. Entries with equal scores retain their order. */
export function search<T extends Searchable>(entries: readonly T[], query: string): readonly T[] {
  const words = query
    .toLowerCase()
    .split(/[\s/]+/)
    .filter(Boolean);
  if (words.length === 0) return entries;
  const matches: { entry: T; score: number }[] = [];
  for (const entry of entries) {
    const scores = words.map((word) => scoreWord(entry, word));
    if (!scores.includes(0)) matches.push({ entry, score: scores.reduce((sum, score) => sum + score) });
  }
  return matches.sort((a, b) => b.score - a.score).map(({ entry }) => entry);
}

/** 0 if the word does not match. */
function scoreWord({ label, keywords = [] }: Searchable, word: string): number {
  const text = label.toLowerCase();
  if (text === word) return 5;
  if (keywords.includes(word)) return 4;
  if (text.startsWith(word)) return 3;
  if (text.includes(word)) return 2;
  return keywords.some((keyword) => keyword.startsWith(word)) ? 1 : 0;
}
