{{- $plugin := print .Values.kubeletDir "/plugins/" (include "pando.driver" .) -}}
{{- /* Helm 4 waits until all pods have the new template, even with OnDelete. So an upgrade keeps the image. */ -}}
{{- $image := .Values.image -}}
{{- with lookup "apps/v1" "DaemonSet" .Release.Namespace (print .Release.Name "-mounter") -}}
{{- $image = (first .spec.template.spec.containers).image -}}
{{- end -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-mounter
  labels: {{- include "pando.labels" (list . "mounter") | nindent 4 }}
spec:
  # The mounts of a node end with this pod. So an update takes effect when you delete the pod of a drained node.
  updateStrategy:
    type: OnDelete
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
          image: {{ .Values.mounterImage | default $image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          securityContext: {privileged: true}
          args:
            - csi
            - mounter
            - {{ print "--socket=" $plugin "/mounter.sock" | quote }}
            - --credentials-dir=/credentials
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.resources.mounter }}
          volumeMounts:
            - {name: kubelet, mountPath: {{ quote .Values.kubeletDir }}, mountPropagation: Bidirectional}
            - {name: credentials, mountPath: /credentials}
      volumes:
        - {name: kubelet, hostPath: {path: {{ quote .Values.kubeletDir }}, type: Directory}}
        - {name: credentials, emptyDir: {medium: Memory}}
