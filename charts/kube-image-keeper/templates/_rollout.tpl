{{/* Update strategies. */}}

{{/*
Update strategy of a Deployment or DaemonSet. Helm merges the user's values into the chart's default. Where Kubernetes accepts only
one of two settings, this drops the default. Arguments: kind, strategy.
*/}}
{{- define "kuik.strategy" -}}
{{- $strategy := deepCopy (.strategy | default dict) -}}
{{- if ne ($strategy.type | default "RollingUpdate") "RollingUpdate" -}}
{{- $strategy = omit $strategy "rollingUpdate" -}}
{{- else if $strategy.rollingUpdate -}}
{{- $zero := list "0" "0%" -}}
{{- $surges := not (has (toString $strategy.rollingUpdate.maxSurge) $zero) -}}
{{- $takesAway := not (has (toString $strategy.rollingUpdate.maxUnavailable) $zero) -}}
{{- if and $surges $takesAway (eq .kind "DaemonSet") -}}{{- $_ := set $strategy.rollingUpdate "maxSurge" 0 -}}{{- end -}}
{{- if not (or $surges $takesAway) -}}{{- $_ := set $strategy.rollingUpdate "maxUnavailable" 1 -}}{{- end -}}
{{- end -}}
{{- toYaml $strategy -}}
{{- end -}}

{{/*
Update strategy of the cache nodes: one after the other, with volumes and without. A cache node with an empty disk is ready only
when it has its vote and its replicas, and Kubernetes waits for that. A leader of the first release gives such a node no vote, so an
upgrade from there loses the quorum with the second emptyDir; a new node then recovers the cluster automatically (ADR 22).

If an upgrade would cost the quorum while a pod restarts, the partition covers all pods, and none is replaced. The partition is
always set, because Helm would otherwise not reset it after a failed upgrade.
*/}}
{{- define "kuik.registryStrategy" -}}
{{- $strategy := deepCopy (.Values.registry.updateStrategy | default dict) -}}
{{- if or (include "kuik.hasOnlyCopies" .) (include "kuik.lacksVotes" .) -}}
{{- $strategy = dict "type" "OnDelete" -}}
{{- else if ne (toString $strategy.type) "OnDelete" -}}
{{- $rolling := $strategy.rollingUpdate | default dict -}}
{{- if not (hasKey $rolling "partition") -}}
{{- $_ := set $rolling "partition" (ternary (int (include "kuik.replicas" .)) 0 (not (empty (or (include "kuik.cacheNodesStay" .) (include "kuik.wouldEmptySeveral" .))))) -}}
{{- end -}}
{{- $_ := set $strategy "rollingUpdate" $rolling -}}
{{- end -}}
{{- toYaml $strategy -}}
{{- end -}}

{{/*
True for a single cache node without a volume: an upgrade would delete every cached image with its pod. With `OnDelete`, the pod is
updated when it is deleted for another reason. A partition in the values takes precedence.
*/}}
{{- define "kuik.hasOnlyCopies" -}}
{{- $strategy := .Values.registry.updateStrategy | default dict -}}
{{- $isDecided := hasKey ($strategy.rollingUpdate | default dict) "partition" -}}
{{- $isOne := eq (include "kuik.replicasField" .) "replicas: 1" -}}
{{- if and $isOne (not (include "kuik.persistent" .)) (not $isDecided) }}true{{ end -}}
{{- end -}}

{{/*
True if all cache nodes are of the first release, and one has lost its emptyDir, and with it a vote: their pods were then not created
together, within ten seconds. Another loss would cost the quorum before a cache node of this version has the replicated state, and
without such a node the cache cannot recover automatically. A partition in the values takes precedence.
*/}}
{{- define "kuik.lacksVotes" -}}
{{- $existing := include "kuik.existingRegistry" . | fromJson -}}
{{- $isDecided := hasKey ((.Values.registry.updateStrategy | default dict).rollingUpdate | default dict) "partition" -}}
{{- if and $existing (not $isDecided) (not (include "kuik.persistent" .)) -}}
{{- $created := list -}}
{{- $areEarlier := true -}}
{{- range until (int $existing.spec.replicas) -}}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $existing.metadata.name .) -}}
{{- if $pod -}}
{{- $created = append $created (toDate "2006-01-02T15:04:05Z" $pod.metadata.creationTimestamp | unixEpoch | int) -}}
{{- if contains (include "kuik.numberedConfigMap" $) (toJson $pod.spec) -}}{{- $areEarlier = false -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- $created = sortAlpha $created -}}
{{- if and $areEarlier (gt (sub (last $created | int) (first $created | int)) 10) }}true{{ end -}}
{{- end -}}
{{- end -}}

{{/*
True while the cache could lose its quorum with one more cache node. Kubernetes replaces the outdated pod with the highest ordinal
first, even if a pod with a lower ordinal is not ready. If Kubernetes reaches an unready pod first, the upgrade proceeds:
Kubernetes replaces that pod, which may repair it, or waits for it.
A partition or `OnDelete` in the values takes precedence.
*/}}
{{- define "kuik.cacheNodesStay" -}}
{{- $strategy := .Values.registry.updateStrategy | default dict -}}
{{- $isDecided := or (eq (toString $strategy.type) "OnDelete") (hasKey ($strategy.rollingUpdate | default dict) "partition") -}}
{{- $existing := include "kuik.existingRegistry" . | fromJson -}}
{{- $all := dig "spec" "replicas" 0 $existing | int -}}
{{- $ready := dig "status" "readyReplicas" 0 $existing | int -}}
{{- if and (not $isDecided) (lt $ready $all) (ge (mul 2 $ready) $all) (le (mul 2 (sub $ready 1)) $all) -}}
{{- $revision := include "kuik.repeatedRevision" . -}}
{{- $first := "" -}}
{{- range $below := until $all -}}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $existing.metadata.name (sub (sub $all $below) 1)) -}}
{{- $isReady := false -}}
{{- range dig "status" "conditions" list $pod }}{{ if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = true }}{{ end }}{{ end -}}
{{- $isOutdated := or (not $revision) (ne (dig "metadata" "labels" "controller-revision-hash" "" $pod) $revision) -}}
{{- if and (not $first) (or $isOutdated (not $isReady)) -}}{{- $first = ternary "ready" "unready" $isReady -}}{{- end -}}
{{- end -}}
{{- if eq $first "ready" }}true{{ end -}}
{{- end -}}
{{- end -}}

{{/*
True if several outdated cache nodes without volumes have been ready, and are not now. Kubernetes 1.37 deletes all such pods at once.
The condition Ready of a pod that was never ready dates from its start. A partition or `OnDelete` in the values takes precedence.
*/}}
{{- define "kuik.wouldEmptySeveral" -}}
{{- $strategy := .Values.registry.updateStrategy | default dict -}}
{{- $isDecided := or (eq (toString $strategy.type) "OnDelete") (hasKey ($strategy.rollingUpdate | default dict) "partition") -}}
{{- $existing := include "kuik.existingRegistry" . | fromJson -}}
{{- if and $existing (not $isDecided) (not (include "kuik.persistent" .)) -}}
{{- $revision := include "kuik.repeatedRevision" . -}}
{{- $failed := 0 -}}
{{- range until (int $existing.spec.replicas) -}}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $existing.metadata.name .) -}}
{{- $started := dig "status" "startTime" "" $pod -}}
{{- $isOutdated := or (not $revision) (ne (dig "metadata" "labels" "controller-revision-hash" "" $pod) $revision) -}}
{{- range dig "status" "conditions" list $pod -}}
{{- if and $isOutdated $started (eq .type "Ready") (ne .status "True") .lastTransitionTime -}}
{{- $after := sub (toDate "2006-01-02T15:04:05Z" .lastTransitionTime | unixEpoch) (toDate "2006-01-02T15:04:05Z" $started | unixEpoch) -}}
{{- if gt $after 2 }}{{ $failed = add1 $failed }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if gt (int $failed) 1 }}true{{ end -}}
{{- end -}}
{{- end -}}

{{/* If this upgrade repeats the last one, which may not be complete: the revision of the pods that are up to date. */}}
{{- define "kuik.repeatedRevision" -}}
{{- $existing := include "kuik.existingRegistry" . | fromJson -}}
{{- $it := dict "root" . "component" "registry" -}}
{{- $checksum := dig "spec" "template" "metadata" "annotations" "checksum/config" "" $existing -}}
{{- $image := "" -}}
{{- range dig "spec" "template" "spec" "containers" list $existing }}{{ if eq .name "registry" }}{{ $image = .image }}{{ end }}{{ end -}}
{{- if and (eq $checksum (include "kuik.checksum" $it)) (eq $image (include "kuik.image" $it)) -}}
{{- dig "status" "updateRevision" "" $existing -}}
{{- end -}}
{{- end -}}

{{/*
True if no running cache node reads the first release's configuration. Cache nodes of that release do not notice new
cache nodes, and are not decommissioned when they are removed.
*/}}
{{- define "kuik.cacheNodesAreCurrent" -}}
{{- $existing := include "kuik.existingRegistry" . | fromJson -}}
{{- $config := include "kuik.numberedConfigMap" . -}}
{{- $isCurrent := contains $config (toJson $existing.spec.template) -}}
{{- range until (int $existing.spec.replicas) -}}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $existing.metadata.name .) -}}
{{- if and $pod (not (contains $config (toJson $pod.spec))) -}}{{- $isCurrent = false -}}{{- end -}}
{{- end -}}
{{- if $isCurrent }}true{{ end -}}
{{- end -}}
