apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ include "pando.driver" . }}
spec:
  attachRequired: false
  # Otherwise kubelet would change the group of each file, at each start of a pod.
  fsGroupPolicy: None
  volumeLifecycleModes: [Persistent]
{{- with .Values.storageClass }}
{{- if .name }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ .name | quote }}
provisioner: {{ include "pando.driver" $ }}
allowVolumeExpansion: true
reclaimPolicy: {{ .reclaimPolicy }}
mountOptions: {{ toJson .mountOptions }}
parameters:
  {{- range $key, $value := .parameters }}
  {{ $key }}: {{ kindIs "string" $value | ternary $value (int64 $value) | quote }}
  {{- end }}
  {{- with $.Values.secrets.node }}
  {{- range $step := list "stage" "publish" }}
  csi.storage.k8s.io/node-{{ $step }}-secret-name: {{ $.Values.secrets.node | quote }}
  csi.storage.k8s.io/node-{{ $step }}-secret-namespace: {{ $.Release.Namespace | quote }}
  {{- end }}
  {{- end }}
{{- end }}
{{- end }}
{{- if and .Values.snapshotClass (include "pando.hasSnapshots" .) }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ .Values.snapshotClass | quote }}
driver: {{ include "pando.driver" . }}
deletionPolicy: Delete
{{- end }}
