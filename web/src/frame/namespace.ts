// The namespace that the user has selected. It is stored in the address, and `links` carries it to the next page.
import { useLocation } from "preact-iso";

/** Returns "" for all namespaces. */
export function useNamespace(): string {
  return useLocation().query.namespace ?? "";
}
