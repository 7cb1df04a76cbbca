# csi-driver-host-path. It serves one node at a time; its volumes are in a directory that all machines of the test share.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: driver}
spec:
  selector: {matchLabels: {csi: driver}}
  template:
    metadata: {labels: {csi: driver}}
    spec:
      nodeSelector: {driver: here}
      terminationGracePeriodSeconds: 1
      volumes:
      - {name: kubelet, hostPath: {path: /var/lib/kubelet, type: Directory}}
      - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/test, type: DirectoryOrCreate}}
      - {name: disks, hostPath: {path: DISKS, type: DirectoryOrCreate}}
      - {name: dev, hostPath: {path: /dev}}
      containers:
      - name: driver
        image: csi:soak
        terminationMessagePath: /tmp/end
        securityContext: {privileged: true}
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        command: [hostpathplugin, --drivername=csi.test, "--endpoint=unix:///csi/csi.sock", --nodeid=id-$(NODE), --statedir=DISKS]
        args: [--enable-attach, --enable-topology=false, --check-volume-lifecycle, --v=3]
        volumeMounts:
        - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
        - {name: socket, mountPath: /csi}
        - {name: disks, mountPath: DISKS}
        - {name: dev, mountPath: /dev}
