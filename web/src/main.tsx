// The entry point. The design system comes first, so that the pages' styles follow it in the bundle.
import "./ui";
import { render } from "preact";
import { App } from "./frame/App";
import { startSession } from "./frame/session";

startSession();
render(<App />, document.getElementById("app") ?? document.body);
