// The members, entries and order of a timeline.
import { expect, test } from "@playwright/test";
import type { ContainerStatus } from "kubernetes-types/core/v1";
import { type Change, earlierChanges, type Entry, eventEntry, exitEntries } from "../../src/timeline/entries";
import { isMember } from "../../src/timeline/members";
import { timelineRows } from "../../src/timeline/rows";

const at = (second: number) => new Date(second * 1000).toISOString();
const exit = (containerID: string, second = 5) => ({
  terminated: { containerID, exitCode: 1, finishedAt: at(second) },
});
const exits = (status: Partial<ContainerStatus>) =>
  exitEntries({
    spec: { containers: [{ name: "app" }] },
    status: { containerStatuses: [{ name: "app", image: "", imageID: "", ready: false, restartCount: 1, ...status }] },
  });

test("timeline members are recognized by their generated names", () => {
  const long = "a".repeat(50);
  for (const [workload, member, expected] of [
    ["Deployment/web", "Pod/web-jg57zd9wlp-59kwn", true],
    ["Deployment/web", "ReplicaSet/web-jg57zd9wlp", true],
    ["Deployment/web", "Pod/web-admin-jg57zd9wlp-59kwn", false],
    ["Deployment/web", "Pod/web-59kwn", false],
    ["Deployment/web", "Service/web-jg57zd9wlp", false],
    [`Deployment/${long}`, `Pod/${long}-jg57zd959kwn`, true],
    ["StatefulSet/db", "Pod/db-12", true],
    ["StatefulSet/db", "Pod/db-2-0", false],
    ["CronJob/clean", "Pod/clean-29973870-wgmh5", true],
    ["Job/clean", "Pod/clean-29973870-wgmh5", false],
    ["Node/n1", "Pod/n1-wgmh5", false],
  ] as const) {
    const [owner, object] = [workload, member].map((text) => ({ kind: text.split("/")[0], name: text.split("/")[1] }));
    expect(isMember(owner, object), `${member} in ${workload}`).toBe(expected);
  }
});

test("a timeline links each exit to the log of its instance", () => {
  const previous = (status: Partial<ContainerStatus>) => exits(status).map(({ log }) => log?.previous ?? false);
  expect(previous({ state: { running: {} }, lastState: exit("0") })).toEqual([true]);
  expect(previous({ state: { waiting: {} }, lastState: exit("0") })).toEqual([false]);
  expect(previous({ state: exit("1"), lastState: exit("0") })).toEqual([false, true]);
  expect(previous({ state: exit("1"), lastState: exit("1") })).toEqual([false]);
});

test("managedFields fill in only the changes that the change log lacks", () => {
  const write = (manager: string, second: number, subresource?: string) => ({
    ...{ manager, subresource, time: at(second) },
    fieldsV1: { "f:spec": { "f:replicas": {} } },
  });
  const managedFields = [
    write("helm", 0),
    write("kubectl", 10),
    write("logged", 20),
    write("controller", 30, "status"),
  ];
  const object = { metadata: { uid: "u", creationTimestamp: at(0), managedFields } };
  expect(earlierChanges(object, [], [{ uid: "u", time: at(20) } as Change])).toMatchObject([
    { title: "Created", actor: "helm" },
    { title: "Changed", actor: "kubectl", message: expect.stringContaining("spec.replicas") },
  ]);
});

test("a timeline folds routine events and log lines between notable entries", () => {
  const event = (reason: string, second: number, type = "Normal"): Entry =>
    eventEntry({ metadata: { uid: reason }, involvedObject: { kind: "Pod" }, reason, type, lastTimestamp: at(second) });
  const entries = [
    event("BackOff", 5, "Warning"),
    ...exits({ lastState: exit("0") }),
    event("Pulled", 1),
    event("Started", 2),
  ];
  const lines = [9000, 3000, 5500].map((time) => ({ time, source: "a", text: String(time) }));
  const rows = timelineRows(entries, lines, "Deployment").map((row) => {
    if (row.type === "entry") return row.entry.title;
    return row.type === "logs" ? row.lines.map(({ text }) => text) : row.entries.map(({ title }) => title);
  });
  expect(rows).toEqual([["9000"], "BackOff", "Crashed", ["3000", "5500"], ["Started", "Pulled"]]);
});
