apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-controller
  labels: {{- include "pando.labels" (list . "controller") | nindent 4 }}
spec:
  # Running pods do not need the controller, so one is enough.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels: {{- include "pando.labels" (list . "controller") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "pando.labels" (list . "controller") | nindent 8 }}
    spec:
      {{- include "pando.pod" . | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}-controller
      priorityClassName: system-cluster-critical
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson (.Values.controllerTolerations | default list) }}
      # All containers have one user, who owns the socket.
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532}
      containers:
        - name: pando
          {{- include "pando.image" . | nindent 10 }}
          {{- include "pando.unprivileged" . | nindent 10 }}
          args:
            - csi
            - controller
            - --socket=/csi/csi.sock
            - {{ print "--mons=" (include "pando.mons" .) | quote }}
            - {{ print "--root=" .Values.root | quote }}
            {{- if .Values.secrets.controller }}
            - --credential=/secret/credential
            {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.resources.controller }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            {{- if .Values.secrets.controller }}
            - {name: secret, mountPath: /secret, readOnly: true}
            {{- end }}
        {{- range $name, $image := .Values.sidecars }}
        {{- if or (ne $name "snapshotter") (include "pando.hasSnapshots" $) }}
        - name: {{ $name }}
          image: {{ $image | quote }}
          {{- include "pando.unprivileged" $ | nindent 10 }}
          args:
            - --csi-address=/csi/csi.sock
            - --timeout=120s
            - --leader-election
            {{- if eq $name "resizer" }}
            - --handle-volume-inuse-error=false
            {{- end }}
            {{- range get ($.Values.sidecarArgs | default dict) $name | default list }}
            - {{ quote . }}
            {{- end }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
        {{- end }}
      volumes:
        - {name: socket, emptyDir: {}}
        {{- with .Values.secrets.controller }}
        # 288 is the mode 0440.
        - {name: secret, secret: {secretName: {{ quote . }}, defaultMode: 288}}
        {{- end }}
