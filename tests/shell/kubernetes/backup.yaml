# A volume that all three nodes share, for the backup.
apiVersion: v1
kind: PersistentVolume
metadata: {name: backup}
spec:
  capacity: {storage: 1Ti}
  accessModes: [ReadWriteMany]
  hostPath: {path: DIR/backup}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backup}
spec:
  storageClassName: ""
  accessModes: [ReadWriteMany]
  resources:
    requests: {storage: 1Gi}
