import { render } from "preact";
import "./ui/theme.css";

render(<p>Shoal</p>, document.body);
