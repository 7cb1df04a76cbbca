// The user's identity, the theme and log-out.
import { CircleUser, LogOut, Moon, Sun } from "lucide-preact";
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { Button, Dialog, Facts, formatTime, isDark, Notice, Segmented, Tag, useAction } from "../ui";
import { chooseTheme, themeChoice } from "../ui/theme";
import { logOut, type Session } from "./session";

const METHODS: Record<Session["via"], string> = {
  proxy: "Kubeconfig, through shoal dashboard",
  code: "Log-in link",
  token: "Token",
  oidc: "Single sign-on (OIDC)",
};
const THEMES = [
  { value: "system", label: "System" },
  { value: "light", label: "Light" },
  { value: "dark", label: "Dark" },
] as const;

export function Account({ session }: { session: Session }): VNode {
  const [isOpen, setOpen] = useState(false);
  const { username } = session.user;
  const otherTheme = isDark.value ? "light" : "dark";
  return (
    <div class="sidebar-account">
      <button class="sidebar-item grow" title={username} onClick={() => setOpen(true)}>
        <CircleUser size={16} />
        <span class="sr-only">Account: </span>
        <span class="truncate">{username.replace(/^system:serviceaccount:/, "")}</span>
      </button>
      <Button
        variant="ghost"
        icon={isDark.value ? Sun : Moon}
        label={`Use the ${otherTheme} theme`}
        onClick={() => chooseTheme(otherTheme)}
      />
      {isOpen && <AccountDialog session={session} onClose={() => setOpen(false)} />}
    </div>
  );
}

function AccountDialog({ session, onClose }: { session: Session; onClose: () => void }): VNode {
  const { run, busy, error } = useAction();
  const { user, via, node, expires } = session;
  const footer = (
    <Button icon={LogOut} busy={busy} onClick={() => run(logOut, { quiet: true })}>
      Log out
    </Button>
  );
  return (
    <Dialog title="Account" onClose={onClose} footer={footer}>
      <Facts
        items={[
          ["User", user.username],
          [
            "Groups",
            user.groups?.length ? (
              <div class="row">
                {user.groups.map((group) => (
                  <Tag key={group}>{group}</Tag>
                ))}
              </div>
            ) : undefined,
          ],
          ["Log-in", METHODS[via]],
          ["Expires", expires && formatTime(expires)],
          ["Connected to", node],
          ["Theme", <Segmented label="Theme" options={THEMES} value={themeChoice.value} onChange={chooseTheme} />],
        ]}
      />
      {error && (
        <Notice health="failed" title="Failed to log out">
          {error.message}
        </Notice>
      )}
    </Dialog>
  );
}
