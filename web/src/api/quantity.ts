// Parses Kubernetes quantities such as `250m`, `1.5Gi` and `1e3`.

const QUANTITY = /^([+-]?(?:\d+\.?\d*|\.\d+))(?:([KMGTPE])i|([numkMGTPE])|[eE]([+-]?\d+))?$/;
const EXPONENTS: Record<string, number> = { n: -9, u: -6, m: -3, k: 3, M: 6, G: 9, T: 12, P: 15, E: 18 };

export function isQuantity(text: string): boolean {
  return QUANTITY.test(text);
}

/** The value in base units (cores, bytes). An absent or malformed quantity is 0, so that sums stay numbers. */
export function parseQuantity(text: string | number | undefined): number {
  if (typeof text === "number") return text;
  const [, digits, binary, decimal, exponent] = QUANTITY.exec(text ?? "") ?? [];
  if (!digits) return 0;
  if (binary) return Number(digits) * 1024 ** ("KMGTPE".indexOf(binary) + 1);
  // Unlike a multiplication, this rounds only once.
  return Number(`${digits}e${decimal ? EXPONENTS[decimal] : (exponent ?? 0)}`);
}
