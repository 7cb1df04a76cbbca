// Runs a user's action and reports its result.
import { useCallback, useState } from "preact/hooks";
import { toError } from "../api/request";
import { toast } from "./Toasts";

/** The argument can be spread into the options of `request`, so that the API's warnings become toasts. */
export type Task = (options: { onWarning: (text: string) => void }) => unknown;

export interface ActionMessages {
  success?: string;
  /** Precedes the error's message, for example "Failed to scale web". */
  failure?: string;
  /** Omits the error toast, because the caller shows `error`. A modal dialog covers toasts. */
  quiet?: boolean;
}

export interface Action {
  /** Resolves to whether the task succeeded. Never rejects. */
  run: (task: Task, messages?: ActionMessages) => Promise<boolean>;
  busy: boolean;
  /** The failure of the last run. */
  error?: Error;
}

export function useAction(): Action {
  const [state, setState] = useState<Omit<Action, "run">>({ busy: false });
  const run = useCallback(async (task: Task, { success, failure, quiet }: ActionMessages = {}) => {
    setState({ busy: true });
    try {
      await task({ onWarning: (text) => toast(text, "warning") });
      if (success) toast(success);
      setState({ busy: false });
      return true;
    } catch (thrown) {
      const error = toError(thrown);
      if (!quiet) toast(failure ? `${failure}: ${error.message}` : error.message, "error");
      setState({ busy: false, error });
      return false;
    }
  }, []);
  return { ...state, run };
}
