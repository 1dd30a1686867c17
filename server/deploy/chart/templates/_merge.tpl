{{/* Renders the objects of a named template, with the value `merge`. Takes the root and the name. */}}
{{- define "leasehold.merged" }}
{{- $root := first . }}
{{- $text := include (last .) $root }}
{{- with $merge := $root.Values.merge }}
{{- range splitList "\n---\n" $text }}
{{- with $object := fromYaml . }}
{{- with .Error }}{{ fail . }}{{ end }}
{{- $patches := list $merge.all }}
{{- if hasKey .spec "template" }}
{{- $patches = append $patches (dict "spec" (dict "template" ($merge.pods | default dict))) }}
{{- end }}
{{- range concat $patches (list (get $merge .kind) (get $merge (print .kind "/" .metadata.name))) | compact }}
{{- include "leasehold.patch" (list $object (deepCopy .)) }}
{{- end }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}
{{- else }}
{{- $text }}
{{- end }}
{{- end }}

{{/*
Changes a map in place. Takes the map and a patch. Maps are merged, and so are lists whose items have names.
Helm drops some nulls from values, so the string `$delete` removes a key.
*/}}
{{- define "leasehold.patch" }}
{{- $target := first . }}
{{- range $key, $new := last . }}
{{- $old := get $target $key }}
{{- if eq (toString $new) "$delete" }}
{{- $_ := unset $target $key }}
{{- else if kindIs "map" $new }}
{{- $map := kindIs "map" $old | ternary $old dict }}
{{- include "leasehold.patch" (list $map $new) }}
{{- $_ := set $target $key $map }}
{{- else if and (include "leasehold.hasNames" $old) (include "leasehold.hasNames" $new) }}
{{- range $item := $new }}
{{- $isNew := true }}
{{- range get $target $key }}
{{- if and (eq (include "leasehold.name" .) (include "leasehold.name" $item)) (eq (toString .mountPath) (toString ($item.mountPath | default .mountPath))) }}
{{- include "leasehold.patch" (list . $item) }}
{{- $isNew = false }}
{{- end }}
{{- end }}
{{- if $isNew }}
{{- $_ := set $target $key (append (get $target $key) $item) }}
{{- end }}
{{- end }}
{{- else if not (kindIs "invalid" $new) }}
{{- $_ := set $target $key $new }}
{{- else }}
{{- fail (printf "merge: %s is null; write $delete to remove it" $key) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Prints something if this is a list whose items have names. */}}
{{- define "leasehold.hasNames" }}
{{- if and (kindIs "slice" .) . (kindIs "map" (first .)) }}{{ include "leasehold.name" (first .) }}{{ end }}
{{- end }}

{{- define "leasehold.name" }}{{ .name | default (dig "metadata" "name" "" .) }}{{ end }}
