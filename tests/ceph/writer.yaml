# Appends numbered records to its volume. /witness is one directory of the host, which all machines share and no fault affects:
# a record is copied there after its fsync, and a lock there detects a second writer.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: writer}
spec:
  selector: {matchLabels: {app: writer}}
  template:
    metadata:
      labels: {app: writer}
      annotations: {shoal.dev/at-most-one: "true"}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
      # Longer than the default of 5 s, so that a busy host does not fence the pod.
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 15}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 15}
      volumes: [{name: witness, hostPath: {path: WITNESS, type: Directory}}]
      containers:
      - name: writer
        image: cephcsi:soak
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        volumeMounts: [{name: data, mountPath: /data}, {name: witness, mountPath: /witness}]
        command:
        - sh
        - -ec
        - |
          exec 9>>/witness/lock
          flock --nonblock 9 || echo "a second writer started on $NODE" >>/witness/overlaps
          writer=$NODE-$(date +%s%N)
          for number in $(seq 100000); do
            # dd does not inherit the lock: after SIGKILL, it may wait in the kernel for a mount that hangs.
            echo "$writer $number" | dd of=/data/records oflag=append conv=notrunc,fsync status=none 9>&-
            echo "$writer $number" >>/witness/acknowledged
            sleep 0.2
          done
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: cephfs, accessModes: [ReadWriteOncePod], resources: {requests: {storage: 64Mi}}}
