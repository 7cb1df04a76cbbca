// State that is stored in the address, so that every view has a link.
import { useLocation } from "preact-iso";
import { useCallback } from "preact/hooks";

/** The current address with one query parameter changed. An undefined value removes the parameter. */
export function addressWith(name: string, value: string | undefined): string {
  const url = new URL(location.href);
  if (value === undefined) url.searchParams.delete(name);
  else url.searchParams.set(name, value);
  return url.pathname + url.search;
}

/** The address omits the `fallback` value. A change replaces the current history entry. */
export function useQueryParameter(name: string, fallback = ""): [string, (value: string) => void] {
  const { query, route } = useLocation();
  const setValue = useCallback(
    (value: string) => route(addressWith(name, value === fallback ? undefined : value), true),
    [name, fallback, route],
  );
  return [query[name] ?? fallback, setValue];
}
