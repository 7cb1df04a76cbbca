// The entries of a ConfigMap or Secret, and the pods that use an object.
import type { Pod } from "kubernetes-types/core/v1";
import type { KubeObject } from "../api/objects";

export interface DataEntry {
  key: string;
  bytes: Uint8Array<ArrayBuffer>;
  /** Absent for binary data. */
  text?: string;
}

export interface DataObject extends KubeObject {
  data?: Record<string, string>;
  binaryData?: Record<string, string>;
}

export function dataEntries({ kind, data = {}, binaryData = {} }: DataObject): DataEntry[] {
  const plain = Object.entries(kind === "Secret" ? {} : data);
  const encoded = Object.entries(kind === "Secret" ? data : binaryData);
  return [
    ...plain.map(([key, text]) => ({ key, text, bytes: new TextEncoder().encode(text) })),
    ...encoded.map(([key, base64]) => decodeEntry(key, base64)),
  ].sort((a, b) => a.key.localeCompare(b.key));
}

/** Whether the pod refers to the ConfigMap, Secret, PersistentVolumeClaim or ServiceAccount of this name. */
export function podUses({ spec }: Pod, kind: string, name: string): boolean {
  const containers = [
    ...(spec?.containers ?? []),
    ...(spec?.initContainers ?? []),
    ...(spec?.ephemeralContainers ?? []),
  ];
  const variables = containers.flatMap(({ env }) => env ?? []).map(({ valueFrom }) => valueFrom);
  const imports = containers.flatMap(({ envFrom }) => envFrom ?? []);
  const volumes = spec?.volumes ?? [];
  const projections = volumes.flatMap(({ projected }) => projected?.sources ?? []);
  switch (kind) {
    case "ConfigMap":
      return [
        ...variables.map((source) => source?.configMapKeyRef),
        ...imports.map(({ configMapRef }) => configMapRef),
        ...[...volumes, ...projections].map(({ configMap }) => configMap),
      ].some((reference) => reference?.name === name);
    case "Secret":
      return [
        ...variables.map((source) => source?.secretKeyRef),
        ...imports.map(({ secretRef }) => secretRef),
        ...volumes.map(({ secret }) => ({ name: secret?.secretName })),
        ...projections.map(({ secret }) => secret),
        ...(spec?.imagePullSecrets ?? []),
      ].some((reference) => reference?.name === name);
    case "PersistentVolumeClaim":
      return volumes.some(({ persistentVolumeClaim }) => persistentVolumeClaim?.claimName === name);
    case "ServiceAccount":
      return spec?.serviceAccountName === name;
    default:
      return false;
  }
}

function decodeEntry(key: string, base64: string | null): DataEntry {
  const bytes = Uint8Array.from(atob(base64 ?? ""), (character) => character.charCodeAt(0));
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    return text.includes("\0") ? { key, bytes } : { key, bytes, text };
  } catch {
    return { key, bytes };
  }
}
