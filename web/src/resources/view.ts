// The tabs and actions that a kind adds to the object page.
import type { ComponentType } from "preact";
import type { KubeObject, Resource } from "../api/objects";

export interface ObjectProps<T = KubeObject> {
  resource: Resource;
  object: T;
}

export interface ObjectTab<T = KubeObject> {
  /** The value of `?tab=`. The page itself adds `yaml`, `events`, `changes` and `timeline`, unless the view has that ID. */
  id: string;
  label: string;
  Component: ComponentType<ObjectProps<T>>;
  /** The tab is hidden if this returns false. */
  appliesTo?: (object: T) => boolean;
}

export interface ObjectView<T = KubeObject> {
  /** The first tab is the default. */
  tabs: ObjectTab<T>[];
  /** Replaces the health badge in the header. */
  Status?: ComponentType<ObjectProps<T>>;
  /** Buttons in the header, before Delete. */
  Actions?: ComponentType<ObjectProps<T>>;
}
