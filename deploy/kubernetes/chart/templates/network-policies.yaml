{{- if .Values.networkPolicies }}
{{- $own := `{matchLabels: {app.kubernetes.io/name: sixfold}, matchExpressions: [{key: sixfold.io/record, operator: DoesNotExist}]}` }}
# The chart's pods reach each other. Databases reach the control plane and storage, but not etcd.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: sixfold}
spec:
  podSelector: {{ $own }}
  policyTypes: [Ingress]
  ingress:
    - from: [{podSelector: {{ $own }}}]
    - from:
        - namespaceSelector: {}
          podSelector: {matchLabels: {app.kubernetes.io/name: sixfold}}
      ports: [{port: 7300}, {port: 7401}]
    - from: [{podSelector: {matchLabels: {{ include "sixfold.labels" "import" }}}}]
      ports: [{port: 7411}]
    {{- with .Values.monitoring.allowFrom }}
    - from: {{ toJson . }}
      ports: [{port: 2381}, {port: 7300}, {port: 7381}, {port: 7390}, {port: 7411}]
    {{- end }}
    {{- with .Values.api.allowFrom }}
    - from: {{ toJson . }}
      ports: [{port: 7380}]
    {{- end }}
{{- end }}
