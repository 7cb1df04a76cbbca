// Recognizes the pods, ReplicaSets and Jobs of a workload by name, because events and logs outlive those objects.

/** The alphabet of generated names and template hashes (k8s.io/apimachinery/pkg/util/rand). It has no vowels. */
const RANDOM = "[bcdfghjklmnpqrstvwxz2456789]";
const POD = `-${RANDOM}{5}`;
const HASH = `-${RANDOM}{6,10}`;
/** A longer `generateName` is cut before the five random characters are added. */
const MAX_GENERATED_PREFIX = 58;

/** For each kind of workload, the suffixes that the names of its members have. */
const SUFFIXES: Record<string, Record<string, RegExp>> = {
  Deployment: { ReplicaSet: whole(HASH), Pod: whole(HASH + POD) },
  ReplicaSet: { Pod: whole(POD) },
  DaemonSet: { Pod: whole(POD) },
  StatefulSet: { Pod: whole("-\\d+") },
  Job: { Pod: whole(`(-\\d{1,6})?${POD}`) },
  CronJob: { Job: whole("-\\d{8,}"), Pod: whole(`-\\d{8,}(-\\d+)?${POD}`) },
};

export interface Named {
  kind: string;
  name: string;
}

export function isMember(workload: Named, { kind, name }: Named): boolean {
  const suffix = SUFFIXES[workload.kind]?.[kind];
  if (!suffix || !name.startsWith(podNamePrefix(workload.name))) return false;
  const rest = name.slice(workload.name.length);
  const isCut = kind === "Pod" && name.length === MAX_GENERATED_PREFIX + 5;
  return suffix.test(rest) || (isCut && whole(`-?${RANDOM}*`).test(rest));
}

export function podNamePrefix(workload: string): string {
  return `${workload}-`.slice(0, MAX_GENERATED_PREFIX);
}

function whole(pattern: string): RegExp {
  return new RegExp(`^${pattern}$`);
}
