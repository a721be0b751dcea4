{{/* The shared port, and the parent cache. */}}

{{/* The values of the port as JSON; empty if it is off, and with the values of an earlier chart. */}}
{{- define "kuik.share" -}}
{{- $share := .Values.share | default dict -}}
{{- if and $share.registries (not .IsForEarlierVersion) -}}
{{- if not (or $share.accountsSecret $share.anonymous) }}{{ fail "share: nobody could pull: set share.accountsSecret, or share.anonymous=true" }}{{ end -}}
{{- if eq (empty $share.tlsSecret) (empty $share.plainHttp) }}{{ fail "share: set either share.tlsSecret, or share.plainHttp=true behind an Ingress with TLS" }}{{ end -}}
{{- toJson $share -}}
{{- else -}}
{}
{{- end -}}
{{- end -}}

{{/* The Secrets of the port as JSON, by the name of their volume. */}}
{{- define "kuik.shareSecrets" -}}
{{- $share := include "kuik.share" . | fromJson -}}
{{- $secrets := dict -}}
{{- with $share.accountsSecret }}{{ $_ := set $secrets "share-accounts" . }}{{ end -}}
{{- with $share.tlsSecret }}{{ $_ := set $secrets "share-tls" . }}{{ end -}}
{{- toJson $secrets -}}
{{- end -}}

{{- define "kuik.config.share" -}}
{{- with include "kuik.share" . | fromJson }}

[share]
listen = "{{ $.Values.listenAddress }}:5003"
registries = {{ toJson .registries }}
anonymous = {{ .anonymous | default false }}
{{- if .accountsSecret }}
accounts_dir = "/etc/kuik/share-accounts"
{{- end }}
{{- if .tlsSecret }}
cert = "/etc/kuik/share-tls/tls.crt"
key = "/etc/kuik/share-tls/tls.key"
{{- else }}
plain_http = true
{{- end }}
{{- with .connectionsMax }}
connections_max = {{ int . }}
{{- end }}
{{- with .bytesPerSecond }}
bytes_per_second = {{ int64 . }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "kuik.config.parent" -}}
{{- if and .Values.upstream.parent (not .IsForEarlierVersion) }}

[upstream.parent]
url = {{ toJson .Values.upstream.parent.url }}
registries = {{ toJson .Values.upstream.parent.registries }}
{{- end -}}
{{- end -}}

{{- define "kuik.shareWarnings" -}}
{{- with include "kuik.share" . | fromJson }}
- share: the Service {{ include "kuik.fullname" $ }}-share serves the public images of {{ join ", " .registries }} to {{ if .anonymous }}everybody who reaches it{{ else }}every account{{ end }}. That includes loaded images, and all that upstream.credentialsSecret can read, unless an access rule covers them (docs/guides/share.md)
{{- if and .plainHttp (ne (dig "service" "type" "ClusterIP" .) "ClusterIP") }}
- share.plainHttp: tokens and images leave the cluster unencrypted, unless the load balancer adds TLS
{{- end }}
{{- end }}
{{- end -}}
