// Builds the command that joins a host to the cluster.
import type { Member } from "./status";

const MAX_SEEDS = 3;
const TOKEN_FILE = "shoal-token";

/** Nodes choose their own addresses, and the user pastes the command into a root shell. */
function quote(word: string): string {
  return /^[\w.,:=+/-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`;
}

/** The command asks for the token, which must be neither in the process list nor in the shell's history. */
export function joinCommand(members: readonly Pick<Member, "state" | "role" | "addresses">[]): string {
  const seeds = members
    .filter(({ state }) => state === "alive")
    .sort((left, right) => Number(right.role === "voter") - Number(left.role === "voter"))
    .flatMap(({ addresses }) => addresses.slice(0, 1))
    .filter((address) => /^[\w.:%[\]-]+$/.test(address))
    .slice(0, MAX_SEEDS);
  return [
    `(umask 077; echo 'Paste the token:'; head -n 1 > ${TOKEN_FILE}) &&`,
    `sudo shoal install --now -- --join ${quote(seeds.join(","))} --token-file ${TOKEN_FILE}`,
  ].join("\n");
}
