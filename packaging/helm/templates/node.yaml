{{- $plugin := print .Values.kubeletDir "/plugins/" (include "pando.driver" .) -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-node
  labels: {{- include "pando.labels" (list . "node") | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "pando.labels" (list . "node") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "pando.labels" (list . "node") | nindent 8 }}
      annotations: {{- include "pando.lastToGo" . | nindent 8 }}
    spec:
      {{- include "pando.nodePod" . | nindent 6 }}
      containers:
        - name: pando
          {{- include "pando.image" . | nindent 10 }}
          securityContext: {privileged: true}
          args:
            - csi
            - node
            - {{ print "--socket=" $plugin "/csi.sock" | quote }}
            - {{ print "--mounter=" $plugin "/mounter.sock" | quote }}
            - {{ print "--register=" .Values.kubeletDir "/plugins_registry/" (include "pando.driver" .) "-reg.sock" | quote }}
            - {{ print "--mons=" (include "pando.mons" .) | quote }}
            - --node-id=$(NODE_NAME)
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.resources.node }}
          volumeMounts:
            - {name: kubelet, mountPath: {{ quote .Values.kubeletDir }}, mountPropagation: Bidirectional}
      volumes:
        - {name: kubelet, hostPath: {path: {{ quote .Values.kubeletDir }}, type: Directory}}
