{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: sixfold
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  jobLabel: app.kubernetes.io/name
  namespaceSelector: {any: true}
  selector:
    matchLabels: {app.kubernetes.io/name: sixfold}
  podTargetLabels: [sixfold.io/cluster]
  podMetricsEndpoints:
    - port: plain-metrics
    - port: metrics
      scheme: https
      tlsConfig:
        serverName: sixfold
        ca: {secret: {name: sixfold-monitoring-identity, key: ca.crt}}
        cert: {secret: {name: sixfold-monitoring-identity, key: tls.crt}}
        keySecret: {name: sixfold-monitoring-identity, key: tls.key}
{{- end }}
{{- if .Values.monitoring.prometheusRule }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: sixfold
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
