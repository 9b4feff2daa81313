apiVersion: sixfold.io/v1alpha1
kind: Cluster
metadata:
  name: shop
spec:
  instances: 3
