{{/* Changes with any value. The operator replaces pods only for the values that it has itself. */}}
{{- define "sixfold.revision" -}}
{{ list .Chart.AppVersion .Values | toJson | sha256sum | trunc 16 }}
{{- end }}

{{/* The releases whose stored formats this one opens, from the first that records its own. The last is this one. */}}
{{- define "sixfold.releases" -}}
0.4|0.5
{{- end }}

{{/* For each of the operator's guards, the holdings that these values go with. */}}
{{- define "sixfold.accepts" -}}
{{- $backup := .Values.backup }}
{{- $url := $backup.url | default (empty $backup.claim | ternary "" "file:///backup/sixfold") }}
{{- $isFree := or (eq $url "off") (regexMatch `"--backup[="]` (toJson .Values.control.args)) }}
{{- $isEncrypted := or (not (empty .Values.encryption.keySecret)) (contains "--master-key" (toJson .Values.storage.args)) }}
{{- $external := .Values.etcd.external }}
{{- dict
  "release" (include "sixfold.releases" .)
  "encryption" ($isEncrypted | ternary "on" "off")
  "backup" ($isFree | ternary "*" (list (trimAll "/" $url) (and $url (trimAll "/" $backup.movedFrom)) | compact | join "|"))
  "backup-claim" (empty $backup.claim | ternary "*" (list $backup.claim $backup.movedFrom | compact | join "|"))
  "store" (print (empty $external.endpoints | ternary "own " "external ") $external.prefix)
  "cert-manager" (empty .Values.certificates.certManager | ternary "off" "on")
  "zones" (empty .Values.zones | ternary "*" (print .Values.topologyKey "=" (join "," .Values.zones)))
  | toJson }}
{{- end }}

{{/* The annotations of an object that the admission policy guards. */}}
{{- define "sixfold.guarded" -}}
sixfold.io/image: {{ include "sixfold.image" . | quote }}
sixfold.io/values: {{ include "sixfold.revision" . | quote }}
{{- range $guard, $list := include "sixfold.accepts" . | fromJson }}
accepts.sixfold.io/{{ $guard }}: {{ quote $list }}
{{- end }}
{{- end }}

{{/* Deleting a CRD deletes its resources. */}}
{{- define "sixfold.kept" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Delete=false,Prune=false
kustomize.toolkit.fluxcd.io/prune: disabled
{{ include "sixfold.guarded" . }}
{{- end }}

{{/* Takes (list $ COMPONENT). A storage node checks its disk's format by itself. */}}
{{- define "sixfold.imageCheck" -}}
initContainers:
  - {{ set (include "sixfold.container" . | fromYaml) "name" "check-image" | toYaml | indent 4 | trim }}
    args: [bash, -c, {{ (first .).Files.Get "files/check-image" | quote }}]
    env:
      - {name: CHART_RELEASE, value: {{ include "sixfold.releases" . | splitList "|" | last | quote }}}
      - {name: STORED_RELEASE, valueFrom: {configMapKeyRef: {name: sixfold-anchor, key: release, optional: true}}}
{{- end }}

{{/* Takes (list VOLUME FILE...). Each file is the pod's annotation of that name. */}}
{{- define "sixfold.annotationFiles" -}}
{name: {{ first . }}, downwardAPI: {items: [{{ range rest . }}{path: {{ . }}, fieldRef: {fieldPath: "metadata.annotations['sixfold.io/{{ . }}']"}}, {{ end }}]}}
{{- end }}
