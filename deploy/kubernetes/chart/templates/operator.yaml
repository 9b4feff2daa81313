apiVersion: apps/v1
kind: Deployment
metadata:
  name: sixfold-operator
  labels: {{ include "sixfold.labels" "operator" }}
spec:
  replicas: {{ .Values.operator.replicas }}
  selector:
    matchLabels: {{ include "sixfold.labels" "operator" }}
  template:
    metadata:
      labels: {{ include "sixfold.labels" "operator" }}
      annotations:
        checksum/config: {{ include (print .Template.BasePath "/config.yaml") . | sha256sum | quote }}
    spec:
      {{- include "sixfold.pod" (list . "operator") | nindent 6 }}
      {{- include "sixfold.spread" (list . "operator") | nindent 6 }}
      serviceAccountName: sixfold-operator
      containers:
        - {{ include "sixfold.container" (list . "operator") | indent 10 | trim }}
          args: [sixfold-operator, --config=/etc/sixfold/operator.json]
          ports: [{name: plain-metrics, containerPort: 7390}]
          {{- include "sixfold.probes" 7390 | nindent 10 }}
          {{- include "sixfold.dataAccess" . | nindent 10 }}
            - {name: config, mountPath: /etc/sixfold}
      volumes:
        {{- include "sixfold.dataVolumes" . | nindent 8 }}
        - {name: config, configMap: {name: sixfold}}
