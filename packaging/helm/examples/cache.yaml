apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: cache
spec:
  storageClassName: pando
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 10Gi}}
