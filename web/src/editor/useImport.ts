// Loads a part of the bundle on demand, with the loading and error states of any other data.
import { useEffect, useState } from "preact/hooks";
import type { Loadable } from "../api/objects";

const loaded = new WeakMap<object, unknown>();

/** `load` must be a constant of its module. */
export function useImport<T>(load: () => Promise<T>): Loadable<T> {
  const [state, setState] = useState<Loadable<T>>({ loading: !loaded.has(load), data: loaded.get(load) as T });
  useEffect(() => {
    load().then(
      (data) => {
        loaded.set(load, data);
        setState({ loading: false, data });
      },
      () => setState({ loading: false, error: new Error("A part of the dashboard is missing. Reload the page.") }),
    );
  }, [load]);
  return state;
}
