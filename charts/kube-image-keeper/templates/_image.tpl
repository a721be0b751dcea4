{{/* The image that a component runs: its own, or the chart's. Images of kube-image-keeper v1 in the values are ignored. */}}

{{- define "kuik.image" -}}
{{- $own := (index .root.Values .component).image -}}
{{- $all := .root.Values.image -}}
{{- if include "kuik.isV1Image" $own -}}{{- $own = dict -}}{{- end -}}
{{- $repository := $own.repository | default $all.repository -}}
{{- $registry := .root.Values.global.imageRegistry | default $own.registry -}}
{{- if not $registry -}}
{{- /* A repository that begins with a host, as in v1's values, needs no registry in front. */ -}}
{{- $first := splitList "/" $repository | first -}}
{{- $complete := and (contains "/" $repository) (or (contains "." $first) (contains ":" $first) (eq $first "localhost")) -}}
{{- $registry = ternary "" $all.registry $complete -}}
{{- /* The default registry of earlier charts still applies to values that only name a repository. */ -}}
{{- if and (eq (toString $registry) "kuik.invalid") (ne $repository "kube-image-keeper/kube-image-keeper-ha") }}{{ $registry = "ghcr.io" }}{{ end -}}
{{- end -}}
{{- $tag := $own.tag | default $all.tag -}}
{{- $digest := $own.digest | default $all.digest -}}
{{- if not (or $tag $digest) -}}{{- $tag = .root.Chart.AppVersion -}}{{- end -}}
{{- with $registry }}{{ . }}/{{ end }}{{ $repository }}
{{- with $tag }}:{{ . }}{{ end }}
{{- with $digest }}@{{ . }}{{ end }}
{{- end -}}

{{/* Says what to do if a component still has the default image, which nobody can pull. */}}
{{- define "kuik.missingImage" -}}
{{- $isMissing := false -}}
{{- range list "registry" "proxy" "webhook" "controllers" -}}
{{- $image := include "kuik.image" (dict "root" $ "component" .) -}}
{{- $isMissing = or $isMissing (hasPrefix "kuik.invalid/" $image) -}}
{{- end -}}
{{- if $isMissing -}}
image: no pod can start, because this chart is not from a published release and so has no image.
In a clone, this command builds the image and installs kuik (omit REGISTRY on kind, k3d or minikube):

  make install REGISTRY=registry.example/team

If you have pushed the image yourself, set image.registry, image.repository and image.tag in a values file. Pass that file every time, because an upgrade forgets the values of the last one:

  helm upgrade --install {{ .Release.Name }} CHART --namespace {{ ternary "kuik-system --create-namespace" .Release.Namespace (and .Release.IsInstall (eq .Release.Namespace "default")) }} --values values.yaml
{{- if contains "ghcr.io/kube-image-keeper/" (include "kuik.existingRegistry" .) }}

If the nodes have the image under the default name of an earlier chart, set image.registry=ghcr.io and image.pullPolicy=Never, since anybody could publish an image there.{{ end }}
{{- end -}}
{{- end -}}

{{- define "kuik.pullPolicy" -}}
{{- (index .root.Values .component).image.pullPolicy | default .root.Values.image.pullPolicy -}}
{{- end -}}

{{/* True for images from v1's values: distribution's, v1's own, that of its web page, and v1's tags. Argument: an image block. */}}
{{- define "kuik.isV1Image" -}}
{{- if regexMatch "^((docker.io/)?(library/)?registry|((ghcr|quay|docker)\\.io/)?enix/kube-image-keeper|(.*/)?craneoperator)$" (toString .repository) -}}true
{{- else if and (not .repository) (regexMatch "^v?(1\\.([0-9]|1[0-4])(\\.[0-9]+)?(-.*)?|2\\.8(\\..*)?)$" (toString .tag)) -}}true
{{- end -}}
{{- end -}}

{{/* Pull secrets of a component, with the global ones. Arguments: root, component. */}}
{{- define "kuik.imagePullSecrets" -}}
{{- $secrets := list -}}
{{- range concat (.root.Values.global.imagePullSecrets | default list) ((index .root.Values .component).imagePullSecrets | default list) -}}
{{- $secrets = append $secrets (ternary (dict "name" .) . (kindIs "string" .)) -}}
{{- end -}}
{{- with $secrets | uniq -}}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Converts a v1 verbosity to KUIK_LOG: zap's names for the controllers, klog's numbers for the proxy. */}}
{{- define "kuik.log" -}}
{{- $verbosity := toString . | lower -}}
{{- if regexMatch "^[0-9]+$" $verbosity -}}
{{- if ge (int $verbosity) 6 }}trace{{ else if ge (int $verbosity) 4 }}debug{{ else }}info{{ end -}}
{{- else -}}
{{- $verbosity -}}
{{- end -}}
{{- end -}}
