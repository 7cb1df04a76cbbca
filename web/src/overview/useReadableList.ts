// Lists that the overview omits if the user may not read them.
import { usePermission } from "../api/access";
import { useList } from "../api/hooks";
import type { KubeObject, Loadable, Resource } from "../api/objects";

/** Without permission, the result has no data and no error. */
export function useReadableList<T extends KubeObject>(
  resource: Resource,
  namespace: string,
  fieldSelector?: string,
): Loadable<readonly T[]> {
  const isAllowed = usePermission("list", resource, { namespace });
  const list = useList<T>(isAllowed ? resource : null, { namespace, fieldSelector });
  return isAllowed === undefined ? { loading: true } : list;
}
