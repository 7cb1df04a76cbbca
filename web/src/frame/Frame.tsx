// The navigation and the toolbar around every page.
import { Menu, Plus, Search } from "lucide-preact";
import type { VNode } from "preact";
import { useLocation } from "preact-iso";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { useRules } from "../api/access";
import { linkNamespace, links } from "../links";
import { Button, Loading, Modal, Toasts } from "../ui";
import { Account } from "./Account";
import { ConnectionBanner, ConnectionState } from "./Connection";
import { useNamespace } from "./namespace";
import { NamespacePicker, useInitialNamespace } from "./NamespacePicker";
import { canCreateObjects } from "./destinations";
import { Navigation } from "./Navigation";
import { Palette } from "./Palette";
import { Routes } from "./Routes";
import type { Session } from "./session";

const PALETTE_KEYS = /Mac|iPhone|iPad/.test(navigator.userAgent) ? "⌘K" : "Ctrl K";

export function Frame({ session }: { session: Session }): VNode {
  const { path } = useLocation();
  const namespace = useNamespace();
  const hasNamespace = useInitialNamespace(session);
  const rules = useRules(namespace).data;
  const [overlay, setOverlay] = useState<"palette" | "menu">();
  const close = (): void => setOverlay(undefined);
  const main = useRef<HTMLElement>(null);
  useShortcuts(setOverlay);
  useLayoutEffect(() => {
    linkNamespace.value = namespace;
  }, [namespace]);
  useLayoutEffect(() => scrollTo(0, 0), [path]);
  const sidebar = (
    <>
      <Navigation />
      <Account session={session} />
    </>
  );
  return (
    <div class="frame">
      <header class="topbar">
        <button class="button skip-link" onClick={() => main.current?.focus()}>
          Skip to content
        </button>
        <span class="topbar-menu">
          <Button variant="ghost" icon={Menu} label="Open the menu" onClick={() => setOverlay("menu")} />
        </span>
        <NamespacePicker session={session} />
        <button class="button topbar-search" aria-keyshortcuts="Control+K Meta+K" onClick={() => setOverlay("palette")}>
          <Search size={14} />
          <span class="grow">Search or jump to…</span>
          <kbd class="wide-only" aria-hidden="true">
            {PALETTE_KEYS}
          </kbd>
        </button>
        <ConnectionState session={session} />
        {rules && canCreateObjects(rules) && (
          <Button icon={Plus} href={links.create()}>
            Create
          </Button>
        )}
      </header>
      <aside class="sidebar" aria-label="Sidebar">
        {sidebar}
      </aside>
      <main ref={main} tabIndex={-1}>
        <ConnectionBanner session={session} />
        {hasNamespace ? <Routes /> : <Loading />}
      </main>
      {overlay === "palette" && <Palette onClose={close} />}
      {overlay === "menu" && (
        <Modal label="Menu" class="dialog drawer" onClose={close}>
          <div
            class="drawer-content"
            onClick={({ target }) => target instanceof Element && target.closest("a") && close()}
          >
            {sidebar}
          </div>
        </Modal>
      )}
      <Toasts />
    </div>
  );
}

function useShortcuts(open: (overlay: "palette") => void): void {
  useEffect(() => {
    const onKeyDown = (event: KeyboardEvent): void => {
      const target = event.target instanceof Element ? event.target : document.body;
      // The terminal and the editor have their own use for these keys.
      if (event.defaultPrevented || target.closest("dialog, .xterm")) return;
      const isTyping = target.closest("input:not([type=checkbox]), textarea, select, [contenteditable]");
      const hasModifier = event.ctrlKey || event.metaKey;
      const isPalette = hasModifier && event.key === "k";
      if (!isPalette && (event.key !== "/" || hasModifier || isTyping)) return;
      event.preventDefault();
      const search = document.querySelector<HTMLElement>("main input[type=search]");
      if (isPalette || !search) open("palette");
      else search.focus();
    };
    addEventListener("keydown", onKeyDown);
    return () => removeEventListener("keydown", onKeyDown);
  }, [open]);
}
