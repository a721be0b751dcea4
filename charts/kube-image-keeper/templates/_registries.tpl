{{/* Normalizes the different spellings of a source registry to the spelling that the components use. */}}

{{/* The registry as written, without user and password, for an error message. */}}
{{- define "kuik.withoutUser" -}}
{{- regexReplaceAll "^([A-Za-z]+://)?.*@" . "${1}" -}}
{{- end -}}

{{/* Host and port as written. */}}
{{- define "kuik.sourceAddress" -}}
{{- $host := regexReplaceAll "^https?://" (. | trim | lower) "" -}}
{{- regexReplaceAll "(/v[12])?/*$" $host "" -}}
{{- end -}}

{{/* The normalized host, from spellings such as `Registry.corp`, `https://registry.corp/v2/` or `index.docker.io`. */}}
{{- define "kuik.sourceHost" -}}
{{- $host := include "kuik.sourceAddress" . | trimSuffix ":443" -}}
{{- ternary "docker.io" $host (has $host (list "index.docker.io" "registry-1.docker.io")) -}}
{{- end -}}

{{/* The reason why the text is not a valid host; empty if it is. */}}
{{- define "kuik.sourceHostError" -}}
{{- $host := include "kuik.sourceHost" . -}}
{{- $label := "[a-z0-9]([a-z0-9-]*[a-z0-9])?" -}}
{{- if not (regexMatch (printf "^(%s(\\.%s)*|\\[[0-9a-f:.]+\\])(:[0-9]+)?$" $label $label) $host) -}}
is not a registry; write only its host, with the port if it has one, such as registry.corp:5000
{{- else -}}
{{- include "kuik.portError" $host -}}
{{- end -}}
{{- end -}}

{{- define "kuik.portError" -}}
{{- $port := regexFind ":[0-9]+$" . | trimPrefix ":" -}}
{{- if and $port (or (gt (len $port) 5) (lt (atoi $port) 1) (gt (atoi $port) 65535)) -}}
has a port that is not from 1 to 65535
{{- end -}}
{{- end -}}

{{/* The reason why the first argument is not a valid mirror of the second, a normalized host; empty if it is. */}}
{{- define "kuik.mirrorError" -}}
{{- $url := first . | trim -}}
{{- $server := regexReplaceAll "^((https?://)?[^/]*).*$" $url "${1}" -}}
{{- if contains "@" $url -}}
contains a user; put credentials into the Secret of upstream.credentialsSecret
{{- else if or (contains "*" $url) (and (contains "=" $url) (not (contains "?" $url))) -}}
{{- $segment := "[a-z0-9]+(([._]|__|-+)[a-z0-9]+)*" -}}
{{- $side := printf "[^/=* ]*[.:][^/=* ]+/(%s/)*%s" $segment (ternary "[*]" $segment (contains "*" $url)) -}}
{{- $isValid := regexMatch (printf "^%s *= *%s$" $side $side) $url -}}
{{- if not (and $isValid (eq (include "kuik.sourceHost" $server) (last .)) (eq (nospace $url | splitList "=" | uniq | len) 2)) -}}
is not written as {{ last . }}/PREFIX/*=REGISTRY/OTHER_PREFIX/* or {{ last . }}/NAME=REGISTRY/OTHER_NAME
{{- end -}}
{{- else if or (regexMatch "[?#]" $url) (regexMatch ":$" $server) (include "kuik.sourceHostError" $server) -}}
is not a URL such as https://harbor.corp/hub
{{- else if eq (include "kuik.sourceHost" $server) (last .) -}}
is the registry itself; set its url to this address instead
{{- end -}}
{{- end -}}
