{{- /* Renders nothing: these checks fail on values that cannot work, before anything is changed. */}}
{{- $fullname := include "kuik.fullname" . }}
{{- $existing := include "kuik.existingRegistry" . | fromJson }}
{{- $persistence := .Values.registry.persistence }}

{{- /* kube-image-keeper v1's workloads have the same names, but other selectors, and Kubernetes cannot change those. */}}
{{- $old := list }}
{{- range $kind, $name := dict "StatefulSet" "registry" "Deployment" "controllers" "DaemonSet" "proxy" }}
{{- $object := lookup "apps/v1" $kind $.Release.Namespace (printf "%s-%s" $fullname $name) }}
{{- $ours := or (ne $kind "DaemonSet") (not (include "kuik.proxyIsApart" $)) }}
{{- if and $object $ours (not (index ($object.metadata.labels | default dict) "app.kubernetes.io/part-of")) }}
{{- $old = append $old (printf "%s/%s-%s" (lower $kind) $fullname $name) }}
{{- end }}
{{- end }}
{{- if $old }}
{{- fail (printf "\n\nkube-image-keeper v1 is installed here, and Kubernetes cannot upgrade its workloads in place.\nThe cache is down until the upgrade is done, so build the new image first (make image) and log in to your registry.\nSave v1's images first, as the page below describes: without persistent storage, the next command destroys them.\nThen delete v1's workloads:\n\n  kubectl --namespace %s delete %s\n\nRun the same command again with --take-ownership, because Helm does not own v1's CRDs yet.\nRunning pods are not affected. See docs/start/migrate-from-v1.md.\n" .Release.Namespace (join " " $old)) }}
{{- end }}

{{- if include "kuik.onAutopilot" . }}
{{- fail "\n\nGKE Autopilot does not allow the host network, which the proxies need: use a Standard cluster, or have Google allow the workload first (docs/start/platforms.md)\n" }}
{{- end }}

{{- if $existing }}
{{- $replicas := int $existing.spec.replicas }}
{{- if and (ne (int (include "kuik.replicas" .)) $replicas) (gt $replicas 0) (not (include "kuik.cacheNodesAreCurrent" .)) }}
{{- $byHand := ternary " (no upgrade replaces a single cache node without a volume: delete its pod, which empties the cache)" "" (and (eq $replicas 1) (not (include "kuik.persistent" .))) }}
{{- fail (printf "\n\nregistry.replicas: cache nodes of an earlier release or configuration still run; upgrade first, with registry.replicas=%d, and change the number when all pods have been replaced%s\n" $replicas $byHand) }}
{{- end }}
{{- $claims := not (empty $existing.spec.volumeClaimTemplates) }}
{{- if and (ne (toString $persistence.enabled) "auto") (ne (toString $claims) (toString $persistence.enabled)) }}
{{- fail (printf "\n\nregistry.persistence.enabled: the installed release has %[1]t, and Kubernetes cannot change that; set it to %[1]t, or save the only copies and uninstall first (docs/guides/uninstall.md)\n" $claims) }}
{{- end }}
{{- end }}

{{- /* Nothing could ever bind the claims. A class that is named may still be created, even by this release. */}}
{{- if and (not $existing) (eq (toString $persistence.enabled) "true") (not $persistence.storageClass) (include "kuik.clusterAnswers" .) }}
{{- if not (or (include "kuik.defaultClass" . | fromJson) (include "kuik.hasLeftVolume" .) (lookup "v1" "PersistentVolume" "" "").items) }}
{{- fail "\n\nregistry.persistence: the cache nodes could not start, because the cluster has no default StorageClass and no volumes. Add one of these options:\n\n  --set registry.persistence.storageClass=NAME    # see kubectl get storageclasses\n  --set registry.persistence.enabled=false        # no volumes, see docs/guides/storage.md\n" }}
{{- end }}
{{- end }}

{{- /* A StatefulSet keeps its claims, also through an uninstall, so a mistyped class would outlive its correction. */}}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "kuik-data-%s-registry-0" $fullname) }}
{{- $class := dig "spec" "storageClassName" "" $claim }}
{{- if and $class (eq (dig "status" "phase" "" $claim) "Pending") (ne $class (toString $persistence.storageClass)) (include "kuik.persistent" .) }}
{{- $hasData := false }}
{{- range until (int (max 9 (int (include "kuik.replicas" .)))) }}
{{- $other := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "kuik-data-%s-registry-%d" $fullname .) }}
{{- $hasData = or $hasData (ne (dig "status" "phase" "Pending" $other) "Pending") }}
{{- end }}
{{- if not (or $hasData (lookup "storage.k8s.io/v1" "StorageClass" "" $class)) }}
{{- $uninstall := ternary (printf "  helm uninstall %s --namespace %s\n" .Release.Name .Release.Namespace) "" (not (empty $existing)) }}
{{- fail (printf "\n\nregistry.persistence: the claim %[1]s of an earlier install waits for the StorageClass %[2]s, which does not exist. Create that class, or start again with new claims:\n\n%[3]s  kubectl --namespace %[4]s delete persistentvolumeclaims --selector app.kubernetes.io/component=registry,app.kubernetes.io/instance=%[5]s\n" $claim.metadata.name $class $uninstall .Release.Namespace .Release.Name) }}
{{- end }}
{{- end }}

{{- $quota := include "kuik.quotaBytes" . }}
{{- if and $quota (lt (float64 $quota) 201326592.0) }}
{{- fail (printf "\n\nregistry.persistence: the quota of a cache node is %s bytes, but its own databases need 192Mi; raise size or quota\n" $quota) }}
{{- end }}

{{- if include "kuik.storeProvider" . }}{{ include "kuik.checkStore" . }}{{ end }}

{{- include "kuik.checkMirror" . }}

{{- range (.Values.access | default dict).rules }}
{{- if not (regexMatch "^([*]|[a-z0-9*][a-z0-9._:*-]*(/[a-z0-9*][a-z0-9._*-]*)+)$" .repositories) }}
{{- fail (printf "\n\naccess.rules: write repositories like registry.corp/* or registry.corp/team/*, in lower case and without https:// or a tag, not %q\n" .repositories) }}
{{- end }}
{{- if regexMatch "[*][*]/|[.][*]$" .repositories }}
{{- fail (printf "\n\naccess.rules: %q would protect less than it seems to: * matches any characters, including /, and a dot matches only a dot. Write repositories like registry.corp/team/*\n" .repositories) }}
{{- end }}
{{- if and .credentials (not (regexMatch "^[^/*]*[.:][^/*]*/" .repositories)) }}
{{- fail (printf "\n\naccess.rules: %q has credentials, so it must begin with one host, without a *; write a rule for each registry\n" .repositories) }}
{{- end }}
{{- end }}

{{- with include "kuik.copyBytesPerSecond" . }}
{{- if lt (float64 .) 1000000.0 }}
{{- fail (printf "\n\nregistry.copyBytesPerSecond: %s bytes per second are too few to replace lost replicas; set at least 1M\n" .) }}
{{- end }}
{{- end }}

{{- /* Without this check, a port conflict shows only when a pod fails to listen. */}}
{{- $ports := list }}
{{- if .Values.webhook.hostNetwork }}
{{- $ports = list (int .Values.proxy.hostPort) (include "kuik.metricsPort" . | int) ((include "kuik.peerExchange" . | fromJson).port | int) }}
{{- end }}
{{- range list (include "kuik.webhookPort" . | int) (include "kuik.adminPort" (dict "root" . "component" "webhook") | int) }}
{{- if has . $ports }}
{{- fail (printf "\n\nwebhook: port %d would be taken twice; change webhook.port or webhook.metricsPort\n" .) }}
{{- end }}
{{- $ports = append $ports . }}
{{- end }}

{{- if eq .Values.certificates.mode "certManager" }}
{{- $kind := .Values.certificates.issuerRef.kind | default "Issuer" }}
{{- if and (ne $kind "ClusterIssuer") (include "kuik.proxyIsApart" .) }}
{{- fail "\n\ncertificates.issuerRef: the proxies are in their own namespace, so this must be a ClusterIssuer; or set proxy.namespaceOverride to the release's namespace\n" }}
{{- end }}
{{- end }}
{{- if eq .Values.certificates.mode "existing" }}
{{- range $component, $secret := .Values.certificates.existingSecrets }}
{{- if not $secret }}
{{- fail (printf "\n\ncertificates.existingSecrets.%s is required with certificates.mode existing\n" $component) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and (.Values.rootCertificateAuthorities | default dict).keys (not .Values.rootCertificateAuthorities.secretName) }}
{{- fail "\n\nrootCertificateAuthorities.secretName is required with rootCertificateAuthorities.keys\n" }}
{{- end }}

{{- /* The cache nodes and the proxies could not fetch images from hosts that are written wrongly. */}}
{{- range $registry := .Values.insecureRegistries }}
{{- with include "kuik.sourceHostError" $registry }}
{{- fail (printf "\n\ninsecureRegistries: %q %s\n" (include "kuik.withoutUser" $registry) .) }}
{{- end }}
{{- end }}
{{- $named := dict }}
{{- range $key, $rule := .Values.upstream.hosts }}
{{- with include "kuik.sourceHostError" $key }}
{{- fail (printf "\n\nupstream.hosts: %q %s\n" (include "kuik.withoutUser" $key) .) }}
{{- end }}
{{- $host := include "kuik.sourceHost" $key }}
{{- $first := get $named $host }}
{{- if and $first (ne (toJson $rule) (toJson (get $.Values.upstream.hosts $first))) }}
{{- fail (printf "\n\nupstream.hosts: %q and %q are both %s; keep only one of them\n" $first $key $host) }}
{{- end }}
{{- $_ := set $named $host $key }}
{{- $url := $rule.url | default "" }}
{{- if contains "@" $url }}
{{- fail (printf "\n\nupstream.hosts: the url of %q contains a user; put credentials into the Secret of upstream.credentialsSecret\n" $key) }}
{{- end }}
{{- with include "kuik.portError" (regexReplaceAll "^(https?://[^/?#]*).*$" $url "${1}") }}
{{- fail (printf "\n\nupstream.hosts: the url of %q %s\n" $key .) }}
{{- end }}
{{- range $mirror := $rule.mirrors }}
{{- with include "kuik.mirrorError" (list $mirror $host) }}
{{- fail (printf "\n\nupstream.hosts: the mirror %q of %q %s\n" (include "kuik.withoutUser" $mirror) $key .) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The components would ignore an HTTP proxy of any other kind, and could not reach the source registries. */}}
{{- $wayOut := list (dict "path" "registry.env" "env" .Values.registry.env) (dict "path" "proxy.env" "env" .Values.proxy.env) }}
{{- $wayOut = append $wayOut (dict "path" "controllers.env" "env" (include "kuik.inheritedProxyEnv" . | fromYamlArray)) }}
{{- range $part := $wayOut }}
{{- range $part.env }}
{{- $value := .value | default "" | toString | trim }}
{{- $isKnown := regexMatch "^(?i:(https?|socks5h?)://)[^/]" $value }}
{{- if and (has (lower .name) (list "http_proxy" "https_proxy" "all_proxy")) (contains "://" $value) (not $isKnown) }}
{{- fail (printf "\n\n%s: %s must be the URL of a proxy, which begins with http://, https:// or socks5://\n" $part.path .name) }}
{{- end }}
{{- end }}
{{- end }}
{{- /* No pod could start, and not even the job of an uninstall. `helm template` and `helm lint` only warn. */}}
{{- with and (or .Release.IsUpgrade (include "kuik.clusterAnswers" .)) (include "kuik.missingImage" .) }}
{{- fail (printf "\n\n%s\n" .) }}
{{- end }}

{{- /* The CRDs outlive their release, and Helm would only report "invalid ownership metadata". */}}
{{- if .Values.crds.install }}
{{- $foreign := list }}
{{- $owner := dict }}
{{- range list "cachedimages" "repositories" "prefetches" "recalls" }}
{{- $definition := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" (printf "%s.kuik.enix.io" .) }}
{{- $name := dig "metadata" "annotations" "meta.helm.sh/release-name" $.Release.Name $definition }}
{{- $namespace := dig "metadata" "annotations" "meta.helm.sh/release-namespace" $.Release.Namespace $definition }}
{{- if or (ne $name $.Release.Name) (ne $namespace $.Release.Namespace) }}
{{- $foreign = append $foreign $definition.metadata.name }}
{{- $owner = dict "name" $name "namespace" $namespace }}
{{- end }}
{{- end }}
{{- if $foreign }}
{{- fail (printf "\n\nkuik's CRDs belong to the release %[1]s in the namespace %[2]s. A cluster needs only one installation.\nTo keep the cached images, use that name and namespace: under another name, the cache gets new, empty volumes.\nOtherwise uninstall that release if it still exists (with --no-hooks if its pods never started):\n\n  helm uninstall %[1]s --namespace %[2]s --wait\n\nOnly then give the CRDs and their objects to the new release, and install again:\n\n  kubectl annotate --overwrite crd %[3]s meta.helm.sh/release-name=%[4]s meta.helm.sh/release-namespace=%[5]s\n" $owner.name $owner.namespace (join " " $foreign) .Release.Name .Release.Namespace) }}
{{- end }}
{{- end }}
