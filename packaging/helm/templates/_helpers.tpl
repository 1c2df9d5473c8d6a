{{- define "pando.driver" }}csi.pando.internal{{ end }}

{{- define "pando.mons" }}
{{- required "name the mons, like --set 'mons={10.0.0.1:7100,10.0.0.2:7100}'" (join "," .Values.mons) }}
{{- end }}

{{- define "pando.hasSnapshots" }}{{ if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}true{{ end }}{{ end }}

{{/* Arguments: the context, and the part. */}}
{{- define "pando.labels" -}}
app.kubernetes.io/name: pando
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "pando.pod" -}}
hostNetwork: {{ .Values.hostNetwork }}
dnsPolicy: {{ ternary "ClusterFirstWithHostNet" "ClusterFirst" .Values.hostNetwork }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
{{- end }}

{{- define "pando.nodePod" -}}
{{ include "pando.pod" . }}
automountServiceAccountToken: false
priorityClassName: system-node-critical
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "pando.image" -}}
image: {{ .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
{{- end }}

{{- define "pando.unprivileged" -}}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{/* Pods need their volumes while they stop. cluster-autoscaler would evict the pods of DaemonSets together with them. */}}
{{- define "pando.lastToGo" -}}
cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
{{- end }}
