// Chooses between the log-in page and the dashboard.
import type { VNode } from "preact";
import { LocationProvider } from "preact-iso";
import { Frame } from "./Frame";
import { LoginPage, UnreachablePage } from "./LoginPage";
import { sessionState } from "./session";
import "./frame.css";

/** The browser itself follows links to all other paths, such as the start of an OIDC log-in. */
const PAGE_PATHS = /^\/ui\/(?!api\/|auth\/|assets\/)/;

export function App(): VNode | null {
  const state = sessionState.value;
  switch (state.phase) {
    case "checking":
      return null;
    case "unreachable":
      return <UnreachablePage error={state.error} />;
    case "anonymous":
      return <LoginPage {...state} />;
    case "active":
      return (
        <LocationProvider scope={PAGE_PATHS}>
          <Frame session={state.session} />
        </LocationProvider>
      );
  }
}
