{{- $plugin := print .Values.kubeletDir "/plugins/" (include "pando.driver" .) -}}
{{- $image := .Values.mounterImage | default .Values.image -}}
{{- $running := lookup "apps/v1" "DaemonSet" .Release.Namespace (print .Release.Name "-mounter") -}}
{{- if and $running (eq $running.spec.updateStrategy.type "OnDelete") -}}
{{- fail "the running mounters cannot hand over their mounts: replace them with the chart of release 0.6 first" -}}
{{- end -}}
{{- $cache := .Values.diskCache | default dict -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-mounter
  labels: {{- include "pando.labels" (list . "mounter") | nindent 4 }}
spec:
  # The next mounter starts beside the present one. If it cannot take the mounts over, it fails in this time, and they stay.
  minReadySeconds: 30
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 10%, maxUnavailable: 0}
  selector:
    matchLabels: {{- include "pando.labels" (list . "mounter") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "pando.labels" (list . "mounter") | nindent 8 }}
      annotations: {{- include "pando.lastToGo" . | nindent 8 }}
    spec:
      {{- include "pando.nodePod" . | nindent 6 }}
      # A mount looks at the process that calls it, for example at its groups and its signals.
      hostPID: true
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
