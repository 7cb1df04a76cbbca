// Shows whether the page is live, and reconnects if it is not.
import type { VNode } from "preact";
import { useEffect, useState } from "preact/hooks";
import { useIsStale } from "../api/quorum";
import { connection, openStream, streamNode } from "../api/stream";
import { formatClock, Notice } from "../ui";
import { useNamespace } from "./namespace";
import type { Session } from "./session";

/** A failover to another node usually takes less time, and needs no banner. */
const BANNER_DELAY_MS = 1500;
const RECONNECT_MS = 2000;

export function ConnectionState({ session }: { session: Session }): VNode {
  const node = streamNode.value ?? session.node;
  const isLost = connection.value === "lost";
  const isStale = useIsStale(useNamespace());
  const problem = isLost ? "Reconnecting" : isStale && "No quorum";
  return (
    <span
      class="connection"
      data-health={problem ? "degraded" : "healthy"}
      title={isLost ? undefined : `Connected to node ${node}`}
    >
      <span class="wide-only">{problem || `Live from ${node}`}</span>
    </span>
  );
}

export function ConnectionBanner({ session }: { session: Session }): VNode {
  const isLost = connection.value === "lost";
  const isStale = useIsStale(useNamespace());
  const [lostAt, setLostAt] = useState<number>();
  useEffect(() => {
    if (!isLost) return;
    const now = Date.now();
    const banner = setTimeout(() => setLostAt(now), BANNER_DELAY_MS);
    // A page without a watch would never open another WebSocket.
    let closeProbe: (() => void) | undefined;
    const probes = setInterval(() => {
      closeProbe?.();
      closeProbe = openStream("/version", { onData: () => undefined, onEnd: () => undefined });
    }, RECONNECT_MS);
    return () => {
      clearTimeout(banner);
      clearInterval(probes);
      setLostAt(undefined);
    };
  }, [isLost]);
  const advice =
    session.via === "proxy" ? "check that shoal dashboard is still running" : "open the dashboard on another node";
  return (
    <div class="connection-banner" role="status">
      {lostAt !== undefined && (
        <Notice health="degraded">
          <strong>The connection to the cluster was lost.</strong> This page shows the state at {formatClock(lostAt)}{" "}
          and reconnects automatically. If this lasts, {advice}.
        </Notice>
      )}
      {isStale && lostAt === undefined && (
        <Notice health="degraded">
          <strong>The cluster has no quorum.</strong> This page shows one node's local copy, which may be out of date.
        </Notice>
      )}
    </div>
  );
}
