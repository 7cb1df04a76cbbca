// Deletes an object after confirmation.
import { Trash2 } from "lucide-preact";
import type { VNode } from "preact";
import { useLocation } from "preact-iso";
import { useState } from "preact/hooks";
import { useCan } from "../api/access";
import { apiPath, qualifiedName } from "../api/objects";
import { request } from "../api/request";
import { links } from "../links";
import { Button, ConfirmDialog, type Task, TextField } from "../ui";
import type { ObjectProps } from "./view";

/** Deletions that destroy much more than the object. The user must type the name. */
const WIDE_EFFECTS = new Map([
  ["namespaces", "All objects in the namespace are deleted, including its PersistentVolumeClaims."],
  ["customresourcedefinitions.apiextensions.k8s.io", "All objects of this kind are deleted, in all namespaces."],
  ["persistentvolumeclaims", "If the volume's reclaim policy is Delete, its data is deleted too."],
  ["persistentvolumes", "If the reclaim policy is Delete, the data is deleted too."],
  ["nodes", "The node is removed from the cluster, and its pods are deleted. Drain it first."],
]);

export function DeleteButton(props: ObjectProps): VNode {
  const { namespace, name } = props.object.metadata ?? {};
  const [isOpen, setOpen] = useState(false);
  const isAllowed = useCan("delete", props.resource, { namespace, name });
  return (
    <>
      <Button variant="danger" icon={Trash2} allowed={isAllowed} onClick={() => setOpen(true)}>
        Delete
      </Button>
      {isOpen && <DeleteDialog {...props} onClose={() => setOpen(false)} />}
    </>
  );
}

function DeleteDialog({ resource, object, onClose }: ObjectProps & { onClose: () => void }): VNode {
  // The precondition protects an object that replaces this one while the dialog is open.
  const [{ namespace, name = "", uid, ownerReferences }] = useState(object.metadata ?? {});
  const [typed, setTyped] = useState("");
  const { route } = useLocation();
  const wideEffect = WIDE_EFFECTS.get(qualifiedName(resource));
  const controller = ownerReferences?.find((owner) => owner.controller);
  const remove: Task = async (options) => {
    // Without the policy, a Job would orphan its pods.
    const body = { apiVersion: "v1", kind: "DeleteOptions", propagationPolicy: "Background", preconditions: { uid } };
    await request(apiPath(resource, { namespace, name }), { ...options, method: "DELETE", body });
    route(links.list(resource));
  };
  const body = (
    <>
      <p>
        {namespace && `The ${resource.kind} is in the namespace ${namespace}. `}
        {wideEffect ?? "Objects that it owns are deleted too."} This cannot be undone.
      </p>
      {controller && <p>{`${controller.kind} ${controller.name} controls it and may create a replacement.`}</p>}
      {wideEffect && <TextField label={`Type ${name} to confirm`} value={typed} onChange={setTyped} />}
    </>
  );
  return (
    <ConfirmDialog
      danger
      title={`Delete ${resource.kind} ${name}?`}
      body={body}
      confirmLabel="Delete"
      confirmDisabled={wideEffect !== undefined && typed !== name}
      success={`Deleting ${resource.kind} ${name}`}
      onConfirm={remove}
      onClose={onClose}
    />
  );
}
