{{/*
Warnings for the notes after an install, one line each: values without effect, and unsafe settings.
*/}}

{{/* Keys of kube-image-keeper v1 that have no effect any more, and why. README.md lists them too. */}}
{{- define "kuik.obsoleteValues" -}}
minio: no object store is installed; the cache nodes replicate blobs among their own volumes. To use your own object store, set registry.persistence.s3
docker-registry-ui: kuik has a web page of its own; set registryUI.enabled
psp: Kubernetes has removed PodSecurityPolicy; the pods comply with Pod Security's restricted profile, except the proxies
proxy.kubeApiRateLimits: the proxies do not connect to the API server
proxy.hostIp: the proxies listen on 127.0.0.1 and [::1]
registry.garbageCollection: there is no garbage collection job, and nothing stops for one
registry.httpSecret: there are no upload sessions to sign
registry.persistence.disableS3Redirections: nothing is redirected
controllers.webhook.createCertificateIssuer: the controllers issue the certificates; see certificates.mode
controllers.webhook.certificateIssuerRef: the controllers issue the certificates; see certificates.issuerRef
controllers.readinessProbe.httpGet: the chart sets the handler; only the timing is used
controllers.livenessProbe.httpGet: the chart sets the handler; only the timing is used
proxy.readinessProbe.httpGet: the chart sets the handler; only the timing is used
proxy.livenessProbe.httpGet: the chart sets the handler; only the timing is used
registry.readinessProbe.httpGet: the chart sets the handler; only the timing is used
registry.livenessProbe.httpGet: the chart sets the handler; only the timing is used
{{- end -}}

{{/* Returns the value at a dotted path as JSON; empty if there is none or it is false or empty. Arguments: values, path. */}}
{{- define "kuik.valueAt" -}}
{{- $value := .values -}}
{{- range splitList "." .path -}}
{{- $value = ternary (get ($value | default dict) .) nil (kindIs "map" $value) -}}
{{- end -}}
{{- if $value }}{{ toJson $value }}{{ end -}}
{{- end -}}

{{- define "kuik.warnings" -}}
{{- $root := . -}}
{{- with include "kuik.missingImage" . }}
- {{ . }}
{{- end -}}
{{- $version := toString .Values.image.tag | trimPrefix "v" | regexFind "^\\d+\\.\\d+\\.\\d+" -}}
{{- if and $version (ne $version (splitList "-" .Chart.AppVersion | first)) }}
- image.tag: the pods run {{ .Values.image.tag }}, but this chart is for version {{ .Chart.AppVersion }}
{{- end -}}
{{- range include "kuik.obsoleteValues" . | splitList "\n" -}}
{{- $parts := regexSplit ": " . 2 -}}
{{- if include "kuik.valueAt" (dict "values" $root.Values "path" (first $parts)) }}
- {{ first $parts }}: not used: {{ last $parts }}
{{- end -}}
{{- end -}}
{{- range $component := list "registry" "proxy" "webhook" "controllers" "registryUI" -}}
{{- $image := (index $root.Values $component | default dict).image | default dict -}}
{{- if include "kuik.isV1Image" $image }}
- {{ $component }}.image: not used: {{ $image.repository | default "tag" }}{{ with $image.tag }} {{ . }}{{ end }} is an image of v1
{{- end -}}
{{- end -}}
{{- if and .Values.controllers.webhook.fallbackNamespaces (not .Values.controllers.restoreImages) }}
- controllers.webhook.fallbackNamespaces: their pods never use the cache, because controllers.restoreImages is false
{{- end -}}
{{- if not (include "kuik.mirror" . | fromJson) -}}
{{- range $path := list "mirror.prepend" "mirror.skip" "mirror.crio.registries" }}{{ if include "kuik.valueAt" (dict "values" $root.Values "path" $path) }}
- {{ $path }}: not used, because mode is rewrite
{{- end }}{{ end -}}
{{- else if (.Values.access | default dict).rules }}
- access.rules: a mirror does not know the namespace of a pull, so it does not serve the repositories of these rules. Only rewritten pods get them from the cache
{{- end -}}
{{- if eq (toString .Values.proxy.hostNetwork) "false" }}
- proxy.hostNetwork: not used: the proxies always use the host network; their metrics are on port {{ include "kuik.metricsPort" . }}
{{- end -}}
{{- if has "ReadWriteMany" (ternary (list .Values.registry.persistence.accessModes) .Values.registry.persistence.accessModes (kindIs "string" .Values.registry.persistence.accessModes)) }}
- registry.persistence.accessModes: ReadWriteMany is not needed: each cache node has its own volume
{{- end -}}
{{- /* No warning for the default, 3: it means at most one replica per cache node. */ -}}
{{- if and (gt (int .Values.registry.copies) (int (include "kuik.replicas" .))) (ne (int .Values.registry.copies) 3) }}
- registry.copies: {{ include "kuik.replicas" . }} replicas of each blob are kept, because there are only {{ include "kuik.replicas" . }} cache nodes
{{- end -}}
{{- range .Values.registry.env }}{{ if hasPrefix "REGISTRY_" .name }}
- registry.env: not used: {{ .name }} was for v1's registry
{{- end }}{{ end -}}
{{- include "kuik.accessWarnings" . -}}
{{- include "kuik.shareWarnings" . -}}
{{- include "kuik.storeWarnings" . -}}
{{- include "kuik.safetyWarnings" . -}}
{{- end -}}

{{- define "kuik.safetyWarnings" -}}
{{- $replicas := int (include "kuik.replicas" .) -}}
{{- if not (include "kuik.persistent" .) }}
- registry.persistence: the cache nodes store data in emptyDirs, which are lost with their pods. That space is on the nodes' own disks, of which the cache leaves a fifth free
{{- if include "kuik.hasOnlyCopies" . }}. An upgrade would empty the cache, so it leaves the pod of the only cache node as it is. To update it, upgrade with registry.replicas=3; one node is enough again when all are ready
{{- else if include "kuik.lacksVotes" . }}. Cache nodes of version 0.1.0 have lost one before, and with it a vote, so this upgrade replaces none of them: it would cost the quorum. See "Upgrade from 0.1.0 without volumes" in CHANGELOG.md
{{- else if eq (int .Values.registry.copies) 1 }}. There is only one copy of each blob, so every upgrade and drain loses blobs; set registry.copies to 2 or 3
{{- else if gt $replicas 1 }}. An upgrade replaces one after the other, and each is ready when it has copied its blobs; with --wait, add --timeout 30m, and avoid --atomic. If most are lost at the same time, nothing new is cached for five minutes
{{- end }}
{{- else if and (eq (toString .Values.registry.persistence.enabled) "true") (not .Values.registry.persistence.storageClass) (include "kuik.clusterAnswers" .) (not (include "kuik.defaultClassHasVolumes" .)) }}
- registry.persistence: the cluster has no default StorageClass that provisions usable volumes, so the cache nodes may not start
{{- end -}}
{{- if include "kuik.wouldEmptySeveral" . }}
- registry: several cache nodes without volumes are no longer ready, and Kubernetes could delete them together, with their images. So this upgrade replaces none of them. To replace one at a time, set registry.updateStrategy.rollingUpdate.partition to {{ sub $replicas 1 }}, and lower it by one once the new pod is ready and kuik status shows all replicas. Going on sooner can lose images
{{- else if include "kuik.cacheNodesStay" . }}
- registry: some cache nodes are not ready, and the cache would lose its quorum with one more, so this upgrade replaces none of them. Repeat the upgrade once all are ready, or set registry.updateStrategy.rollingUpdate.partition=0 to replace them anyway
{{- end -}}
{{- if include "kuik.onOpenShift" . }}
- openshift: add localhost:{{ .Values.proxy.hostPort }} to spec.registrySources.insecureRegistries of image.config.openshift.io/cluster, because CRI-O expects TLS there. Until then pods pull directly, after a delay (docs/start/platforms.md)
{{- end -}}
{{- if kindIs "invalid" .Values.registry.replicas -}}
{{- else if eq $replicas 1 }}
- registry.replicas: a single cache node is not highly available
{{- else if eq (mod $replicas 2) 0 }}
- registry.replicas: {{ $replicas }} cache nodes tolerate no more failures than {{ sub $replicas 1 }}; use an odd number
{{- end -}}
{{- range $component := list "registry" "webhook" "controllers" -}}
{{- $values := index $.Values $component -}}
{{- if and $values.pdb.create (not (has (toString $values.pdb.minAvailable) (list "" "<nil>"))) (not (contains "%" (toString $values.pdb.minAvailable))) (ge (int $values.pdb.minAvailable) (ternary $replicas (int $values.replicas) (eq $component "registry"))) }}
- {{ $component }}.pdb.minAvailable: no pod may be evicted, so their nodes cannot be drained
{{- end -}}
{{- end -}}
{{- with .Values.rootCertificateAuthorities }}{{ if .keys }}
- rootCertificateAuthorities: create Secret {{ .secretName }} in namespace {{ $.Release.Namespace }}{{ if include "kuik.proxyIsApart" $ }} and in {{ include "kuik.proxyNamespace" $ }}, which now exists{{ end }}. Pods start without it, and use it within minutes after it is created or changed
{{- end }}{{ end -}}
{{- with include "kuik.page" . | fromJson -}}
{{- if and .auth.existingSecret .auth.password }}
- registryUI.auth.password: not used: the login is that of registryUI.auth.existingSecret
{{- end -}}
{{- if ne (.service.type | default "ClusterIP") "ClusterIP" }}
- registryUI.service.type: the web page has no TLS, so its password crosses the network unencrypted; prefer an Ingress with TLS
{{- end -}}
{{- end -}}
{{- if not .Values.rbac.pullSecrets }}
- rbac.pullSecrets: private images are not cached with pull secrets
{{- end -}}
{{- if .Values.webhook.hostNetwork }}
- webhook.hostNetwork: Pod Security cannot restrict namespace {{ .Release.Namespace }}, and the webhook uses ports {{ include "kuik.webhookPort" . }} and {{ include "kuik.adminPort" (dict "root" . "component" "webhook") }} of its nodes
{{- end -}}
{{- if not (include "kuik.proxyIsApart" .) }}
- proxy.namespaceOverride: the proxies need the host network, so Pod Security cannot restrict namespace {{ .Release.Namespace }}
{{- end -}}
{{- end -}}
