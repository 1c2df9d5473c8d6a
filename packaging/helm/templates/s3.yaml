{{- /* `--reuse-values` brings no defaults to the release of an older chart. */}}
{{- $s3 := .Values.s3 | default dict }}
{{- if $s3.keys }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-s3
  labels: {{- include "pando.labels" (list . "s3") | nindent 4 }}
spec:
  selector: {{- include "pando.labels" (list . "s3") | nindent 4 }}
  ports:
    - {name: s3, port: 7280}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-s3
  labels: {{- include "pando.labels" (list . "s3") | nindent 4 }}
spec:
  replicas: {{ dig "replicas" 2 $s3 }}
  selector:
    matchLabels: {{- include "pando.labels" (list . "s3") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "pando.labels" (list . "s3") | nindent 8 }}
    spec:
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      automountServiceAccountToken: false
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson (.Values.controllerTolerations | default list) }}
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532}
      containers:
        - name: pando
          {{- include "pando.image" . | nindent 10 }}
          {{- include "pando.unprivileged" . | nindent 10 }}
          args:
            - s3
            - serve
            - {{ $s3.root | default "/buckets" | quote }}
            - {{ print "--mons=" (include "pando.mons" .) | quote }}
            - --keys=/keys
            {{- with $s3.domains }}
            {{- $service := print $.Release.Name "-s3." $.Release.Namespace }}
            {{- range concat . (list $service (print $service ".svc") (print $service ".svc.cluster.local")) }}
            - {{ print "--domain=" . | quote }}
            {{- end }}
            {{- end }}
            {{- range $s3.allowOrigins }}
            - {{ print "--allow-origin=" . | quote }}
            {{- end }}
            {{- with $s3.anonymous }}
            - {{ print "--anonymous=" . | quote }}
            {{- end }}
            - --listen=0.0.0.0:7280
            - --http=0.0.0.0:7281
            {{- if $s3.tls }}
            - --http-cert=/tls
            {{- end }}
          ports:
            - {name: s3, containerPort: 7280}
            - {name: metrics, containerPort: 7281}
          readinessProbe: {tcpSocket: {port: s3}}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson (.Values.resources.s3 | default dict) }}
          volumeMounts:
            - {name: keys, mountPath: /keys, readOnly: true}
            {{- if $s3.tls }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: keys, secret: {secretName: {{ quote $s3.keys }}, defaultMode: 0440}}
        {{- with $s3.tls }}
        - {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
{{- end }}
