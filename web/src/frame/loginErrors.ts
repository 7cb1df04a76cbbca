// The texts for the codes with which a node reports a failed OIDC log-in.

const TEXTS = new Map([
  ["expired", "The log-in has expired or was started in another browser. Try again."],
  ["denied", "The identity provider or the cluster denied the log-in. Ask an administrator for access."],
  ["issuer", "The log-in at the identity provider failed. Try again, or ask an administrator to check its settings."],
  ["unavailable", "The log-in is unavailable now. Try again in a moment."],
]);

/** Any link can set the code, so an unknown one has no text. */
export function describeLoginError(code: string | null): string | undefined {
  return TEXTS.get(code ?? "");
}
