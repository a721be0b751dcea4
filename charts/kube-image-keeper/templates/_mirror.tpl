{{/*
Mirror mode and peer exchange. The defaults here are for `helm upgrade --reuse-values`: the values of an earlier chart lack
these blocks.
*/}}

{{/* True unless the mode is `mirror`. */}}
{{- define "kuik.rewrites" -}}
{{- if ne (.Values.mode | default "rewrite") "mirror" }}true{{ end -}}
{{- end -}}

{{/* The values of mirror mode as JSON, with normalized hosts; `{}` if the mode is `rewrite`. */}}
{{- define "kuik.mirror" -}}
{{- $mirror := dict -}}
{{- if ne (.Values.mode | default "rewrite") "rewrite" -}}
{{- $values := .Values.mirror | default dict -}}
{{- $mirror = dict "write" (dig "write" true $values) "configPath" (dig "containerd" "configPath" "/etc/containerd/certs.d:/etc/docker/certs.d" $values) -}}
{{- range $key, $written := dict "prepend" $values.prepend "skip" $values.skip "crio" (dig "crio" "registries" list $values) -}}
{{- $hosts := list -}}
{{- range $written }}{{ $hosts = append $hosts (include "kuik.sourceHost" .) }}{{ end -}}
{{- $_ := set $mirror $key (uniq $hosts) -}}
{{- end -}}
{{- end -}}
{{- toJson $mirror -}}
{{- end -}}

{{/*
The nodes' directories that the container `mirror` mounts, as JSON. They are the parents of the runtimes' directories, so that
kuik can remove a directory that it has created, and because containerd may take a whole list for the name of one directory.
*/}}
{{- define "kuik.mirrorMounts" -}}
{{- $mounts := list -}}
{{- with include "kuik.mirror" . | fromJson }}{{ if .write -}}
{{- range splitList ":" .configPath | compact }}{{ $mounts = append $mounts (clean . | dir) }}{{ end -}}
{{- if .crio }}{{ $mounts = append $mounts "/etc/containers" }}{{ end -}}
{{- end }}{{ end -}}
{{- uniq $mounts | toJson -}}
{{- end -}}

{{/* The values of peer exchange as JSON; `{}` if it is disabled. */}}
{{- define "kuik.peerExchange" -}}
{{- $peers := dict -}}
{{- with .Values.peers }}{{ if .enabled -}}
{{- $peers = dict "fanOut" (.fanOut | default 3) "port" (.port | default 7442) "contentStore" (dig "contentStore" "/var/lib/containerd/io.containerd.content.v1.content" .) -}}
{{- end }}{{ end -}}
{{- toJson $peers -}}
{{- end -}}

{{/* The container that keeps kuik's entries in the runtimes' files. The files belong to root. */}}
{{- define "kuik.mirrorContainer" -}}
{{- $it := dict "root" . "component" "proxy" -}}
{{- $mirror := include "kuik.mirror" . | fromJson -}}
- name: mirror
  image: {{ include "kuik.image" $it }}
  imagePullPolicy: {{ include "kuik.pullPolicy" $it }}
  command: [/usr/bin/kuik-proxy, mirror]
  args:
    - --socket=/run/kuik/proxy.sock
    - --port={{ int .Values.proxy.hostPort }}
    - --root=/host
    - {{ printf "--config-path=%s" $mirror.configPath | quote }}
    {{- range $mirror.prepend }}
    - {{ printf "--prepend=%s" . | quote }}
    {{- end }}
    {{- range $mirror.crio }}
    - {{ printf "--crio-registry=%s" . | quote }}
    {{- end }}
  env:
    - name: KUIK_LOG
      value: {{ include "kuik.log" .Values.proxy.verbosity | quote }}
    - name: KUIK_LOG_FORMAT
      value: {{ .Values.logFormat | quote }}
  {{- $context := (include "kuik.securityContext" $it | fromYaml).securityContext }}
  securityContext:
    {{- mergeOverwrite $context (dict "runAsNonRoot" false "runAsUser" 0 "runAsGroup" 0) | toYaml | nindent 4 }}
  resources:
    requests:
      cpu: 1m
      memory: 8Mi
    limits:
      memory: 64Mi
  volumeMounts:
    - name: run
      mountPath: /run/kuik
    {{- range $at, $path := include "kuik.mirrorMounts" . | fromJsonArray }}
    - name: runtime-{{ $at }}
      mountPath: {{ printf "/host%s" $path | quote }}
    {{- end }}
{{- end -}}

{{/* Renders nothing: fails on values of mirror mode and peer exchange that cannot work. */}}
{{- define "kuik.checkMirror" -}}
{{- $values := .Values.mirror | default dict -}}
{{- range $key, $hosts := dict "prepend" $values.prepend "skip" $values.skip "crio.registries" (dig "crio" "registries" list $values) -}}
{{- range $host := $hosts }}{{ with and (ne (printf "%s %s" $key $host) "prepend _default") (include "kuik.sourceHostError" $host) -}}
{{- fail (printf "\n\nmirror.%s: %q %s\n" $key (include "kuik.withoutUser" $host) .) -}}
{{- end }}{{ end -}}
{{- end -}}
{{- $mounts := include "kuik.mirrorMounts" . | fromJsonArray -}}
{{- with include "kuik.mirror" . | fromJson -}}
{{- $skip := .skip -}}
{{- range concat .prepend .crio }}{{ if has . $skip -}}
{{- fail (printf "\n\nmirror.skip: %s is also listed for the mirror, in mirror.prepend or mirror.crio.registries; keep one entry\n" .) -}}
{{- end }}{{ end -}}
{{- if and .write (not $mounts) -}}
{{- fail "\n\nmirror: there is nothing to write; set mirror.containerd.configPath or mirror.crio.registries, or set mirror.write to false\n" -}}
{{- end -}}
{{- range $mounts }}{{ if not (regexMatch "^/[^/]+/[^/]" .) -}}
{{- fail "\n\nmirror.containerd.configPath: write absolute paths with at least three parts, such as /etc/containerd/certs.d, because the parent directory is mounted\n" -}}
{{- end }}{{ end -}}
{{- end -}}
{{- $peers := include "kuik.peerExchange" . | fromJson -}}
{{- if and $peers.contentStore (not (regexMatch "^/.*/io[.]containerd[.]content[.]v1[.]content/?$" $peers.contentStore)) -}}
{{- fail "\n\npeers.contentStore: write the absolute path of the directory io.containerd.content.v1.content in containerd's root\n" -}}
{{- end -}}
{{- if and $peers (has (int $peers.port) (list (int .Values.proxy.hostPort) (include "kuik.metricsPort" . | int))) -}}
{{- fail (printf "\n\npeers.port: the proxies already use port %d; choose another one\n" (int $peers.port)) -}}
{{- end -}}
{{- if and (or $mounts $peers.contentStore) (include "kuik.onOpenShift" .) -}}
{{- fail "\n\nOpenShift does not let the proxies mount directories of the nodes: keep mode rewrite and peers.enabled false (docs/start/platforms.md)\n" -}}
{{- end -}}
{{- end -}}
