{{- $plugin := print .Values.kubeletDir "/plugins/" (include "pando.driver" .) -}}
{{- $image := .Values.mounterImage | default .Values.image -}}
{{- $isCurrent := true -}}
{{- $handsOver := true -}}
{{- $running := lookup "apps/v1" "DaemonSet" .Release.Namespace (print .Release.Name "-mounter") -}}
{{- if and $running (eq $running.spec.updateStrategy.type "OnDelete") -}}
{{- /* The mounters of release 0.4 cannot hand over. Their template has no hostPID, and their pods may outlast it. */ -}}
{{- $status := $running.status -}}
{{- $handsOver = and $running.spec.template.spec.hostPID (eq (int $status.updatedNumberScheduled) (int $status.currentNumberScheduled)) -}}
{{- end -}}
{{- /* Helm 4 waits until all pods have the new template, even with OnDelete. So such an upgrade keeps the template. */ -}}
{{- if not (or $handsOver .Values.mounterImage) -}}
{{- $image = (first $running.spec.template.spec.containers).image -}}
{{- $isCurrent = $running.spec.template.spec.hostPID -}}
{{- end -}}
{{- $cache := .Values.diskCache | default dict -}}
{{- if and $cache.path (not $isCurrent) -}}
{{- fail "the mounters of release 0.4 have no disk cache: set `mounterImage` to the new image too" -}}
{{- end -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-mounter
  labels: {{- include "pando.labels" (list . "mounter") | nindent 4 }}
spec:
  {{- if $handsOver }}
  # The next mounter starts beside the present one. If it cannot take the mounts over, it fails in this time, and they stay.
  minReadySeconds: 30
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 10%, maxUnavailable: 0}
  {{- else }}
  # The mounts of a node end with this pod. So an update takes effect when you delete the pod of a drained node.
  updateStrategy:
    type: OnDelete
  {{- end }}
  selector:
    matchLabels: {{- include "pando.labels" (list . "mounter") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "pando.labels" (list . "mounter") | nindent 8 }}
      {{- if $isCurrent }}
      annotations: {{- include "pando.lastToGo" . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "pando.nodePod" . | nindent 6 }}
      {{- if $isCurrent }}
      # A mount looks at the process that calls it, for example at its groups and its signals.
      hostPID: true
      {{- end }}
      # The mounts store their changes in this time.
      terminationGracePeriodSeconds: 300
      containers:
        - name: pando
          image: {{ quote $image }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          securityContext: {privileged: true}
          args:
            - csi
            - mounter
            - {{ print "--socket=" $plugin "/mounter.sock" | quote }}
            - --credentials-dir=/credentials
            {{- if $cache.path }}
            - --cache-dir=/cache
            - --cache-dir-bytes={{ $cache.size | default "10Gi" }}
            {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.resources.mounter }}
          volumeMounts:
            - {name: kubelet, mountPath: {{ quote .Values.kubeletDir }}, mountPropagation: Bidirectional}
            - {name: credentials, mountPath: /credentials}
            {{- if $cache.path }}
            - {name: cache, mountPath: /cache}
            {{- end }}
      volumes:
        - {name: kubelet, hostPath: {path: {{ quote .Values.kubeletDir }}, type: Directory}}
        - {name: credentials, emptyDir: {medium: Memory}}
        {{- if $cache.path }}
        - {name: cache, hostPath: {path: {{ quote $cache.path }}, type: DirectoryOrCreate}}
        {{- end }}
