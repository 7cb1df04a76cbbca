# The requests of fields.py that only one server accepts: Shoal, or the kube-apiserver version in scripts/soak.d/peer.
# The comparison fails if another verdict differs, and if one of these no longer differs.
# docs/reference/kubernetes-differences.md summarizes this list.

- shoal: rejects
  reason: >-
    Shoal follows 1.36, which requires a restartPolicy of an init container that has restartPolicyRules
    (validateInitContainerRestartPolicy in pkg/apis/core/validation). 1.34 ignores the rules of such a container.
  requests:
    - "create Pod.spec.initContainers[0].restartPolicyRules twice"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].action="
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].action=A b/../_!"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].action=a"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].action=aaaaaaaaaaaa"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].exitCodes.operator="
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].exitCodes.operator=A b/../_!"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].exitCodes.operator=a"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].exitCodes.operator=aaaaaaaaaaaa"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].exitCodes.values twice"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].exitCodes.values[0]=-1"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].exitCodes.values[0]=0"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].exitCodes.values[0]=1"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].exitCodes.values[0]=100001"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0].exitCodes={}"
    - "create Pod.spec.initContainers[0].restartPolicyRules[0]={}"

- shoal: rejects
  reason: >-
    Shoal follows 1.36, in which a ResourceSlice has either devices or sharedCounters (validateResourceSliceSpec in
    pkg/apis/resource/validation). 1.34 allows both.
  requests:
    - "change ResourceSlice.spec.sharedCounters[0].counters[cpu].value=-1"
    - "change ResourceSlice.spec.sharedCounters[0].counters[cpu].value=0"
    - "change ResourceSlice.spec.sharedCounters[0].counters[cpu].value=1500m"
    - "change ResourceSlice.spec.sharedCounters[0].counters[cpu]={}"

- shoal: accepts
  reason: >-
    Shoal follows 1.36, in which a device's counter set is defined in another ResourceSlice, so the reference is not validated
    (validateDeviceCounterConsumption in pkg/apis/resource/validation). 1.34 requires the set in the same slice.
  requests:
    - "create ResourceSlice.spec.devices[0].consumesCounters[0].counters[cpu].value=-1"
    - "create ResourceSlice.spec.devices[0].consumesCounters[0].counters[cpu].value=0"
    - "create ResourceSlice.spec.devices[0].consumesCounters[0].counters[cpu].value=1500m"
    - "create ResourceSlice.spec.devices[0].consumesCounters[0].counters[cpu]={}"
