// The pages for a browser without a session.
import { LogIn } from "lucide-preact";
import type { ComponentChildren, VNode } from "preact";
import { useEffect, useState } from "preact/hooks";
import { withQuery } from "../api/objects";
import { UnsavedText } from "../editor/UnsavedText";
import { Button, CopyText, Notice, TextField, useAction } from "../ui";
import { Logo } from "./Logo";
import { logIn, loginError, type SessionState } from "./session";

function Entrance({ title, children }: { title: string; children: ComponentChildren }): VNode {
  useEffect(() => {
    document.title = `${title} · Shoal`;
  }, [title]);
  return (
    <main class="login">
      <Logo size={32} />
      <div class="card login-card stack">
        <h1>{title}</h1>
        {children}
      </div>
    </main>
  );
}

export function LoginPage({ methods, hasEnded, message }: Extract<SessionState, { phase: "anonymous" }>): VNode {
  // A node sends a generic message with every 401. Only `shoal dashboard`, which offers no methods, sends a cause.
  const failure = loginError.value ?? (methods.length === 0 ? message : undefined);
  const hasOidc = methods.includes("oidc");
  const oidcAddress = withQuery("/ui/auth/oidc", { next: location.pathname + location.search });
  return (
    <Entrance title="Log in">
      {hasEnded && <Notice>Your session has expired or was revoked. Log in again to return to this page.</Notice>}
      <UnsavedText />
      {failure && (
        <Notice health="failed" title="Failed to log in">
          {failure}
        </Notice>
      )}
      {hasOidc && (
        <Button variant="primary" icon={LogIn} href={oidcAddress}>
          Log in with single sign-on
        </Button>
      )}
      {methods.includes("token") && <TokenForm isPrimary={!hasOidc} />}
      {methods.length === 0 ? (
        <p class="muted">
          Open the latest link that <code>shoal dashboard</code> printed in your terminal. Each link works once, and the
          command prints a new link after every log-in.
        </p>
      ) : (
        <div class="stack tight login-alternative">
          <p class="muted">To log in with your kubeconfig, run:</p>
          <CopyText block text="shoal dashboard" label="Copy the command" />
        </div>
      )}
    </Entrance>
  );
}

function TokenForm({ isPrimary }: { isPrimary: boolean }): VNode {
  const [token, setToken] = useState("");
  const { run, busy, error } = useAction();
  const submit = (event: Event): void => {
    event.preventDefault();
    loginError.value = undefined;
    void run(() => logIn(token.trim()), { quiet: true });
  };
  const hint = (
    <>
      A bearer token, such as the output of <code class="nowrap">kubectl create token NAME</code>
    </>
  );
  return (
    <form class="stack" onSubmit={submit}>
      {error && (
        <Notice health="failed" title="Failed to log in">
          {error.message}
        </Notice>
      )}
      <TextField label="Token" type="password" required value={token} onChange={setToken} hint={hint} />
      <Button type="submit" variant={isPrimary ? "primary" : "default"} busy={busy}>
        Log in
      </Button>
    </form>
  );
}

export function UnreachablePage({ error }: { error: Error }): VNode {
  return (
    <Entrance title="The cluster is not reachable">
      <Notice health="failed">{error.message}</Notice>
      <p class="muted">
        This page retries automatically. Check that the node is running. If you use <code>shoal dashboard</code>, check
        that the command is still running.
      </p>
    </Entrance>
  );
}
