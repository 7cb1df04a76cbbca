// The design system. Code that runs without a browser imports ./format and ./health directly.
import "./theme.css";
import "./ui.css";

export { Age, useNow } from "./Age";
export { Async, Empty, ErrorState, Loading, Notice } from "./Async";
export { Badge, HealthIcon, Tag } from "./Badge";
export { Button, type ButtonProps } from "./Button";
export { Card } from "./Card";
export { CopyButton, CopyText } from "./CopyText";
export { ConfirmButton, ConfirmDialog, Dialog, Modal } from "./Dialog";
export { type Fact, Facts, Stat } from "./Facts";
export { Checkbox, SearchField, Select, TextField } from "./fields";
export * from "./format";
export * from "./health";
export { InlineCode } from "./InlineCode";
export { kindIcon } from "./kindIcon";
export { Meter } from "./Meter";
export { Page } from "./Page";
export { type Column, Table } from "./Table";
export { Segmented, Tabs } from "./Tabs";
export { isDark, themeColor } from "./theme";
export { toast, Toasts } from "./Toasts";
export { type Task, useAction } from "./useAction";
export { useQueryParameter } from "./useQueryParameter";
export { useVirtualRows } from "./useVirtualRows";
