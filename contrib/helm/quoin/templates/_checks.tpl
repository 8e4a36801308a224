{{/* Rejects values that contradict each other or endanger the data. */}}
{{- define "quoin.checkValues" -}}
{{- $values := .Values -}}
{{- range $side, $tls := $values.tls -}}
  {{- if ne (eq $tls.source "existingSecret") (not (empty $tls.existingSecret)) -}}
    {{- fail (printf "tls.%s: set both existingSecret and source=existingSecret, or neither"
      $side) -}}
  {{- end -}}
{{- end -}}
{{- if and $values.tls.client.requireCertificate (eq $values.tls.client.source "none") -}}
  {{- fail "tls.client.requireCertificate needs a tls.client.source" -}}
{{- end -}}
{{- if and $values.tls.client.issuerRef (ne $values.tls.client.source "certManager") -}}
  {{- fail "tls.client.issuerRef needs tls.client.source=certManager" -}}
{{- end -}}
{{- if and $values.auth.rootPassword $values.auth.existingSecret -}}
  {{- fail "set only one of auth.rootPassword and auth.existingSecret" -}}
{{- end -}}
{{- if and $values.witness.deploy $values.witness.url -}}
  {{- fail "set only one of witness.deploy and witness.url" -}}
{{- end -}}
{{- with $values.backup -}}
  {{- $isOnClaim := and .existingClaim (hasPrefix "file:///mnt/backup/" (print .to "/")) -}}
  {{- if and (hasPrefix "file:" .to) (not $isOnClaim) -}}
    {{- fail "a file backup needs backup.existingClaim and a URL below file:///mnt/backup" -}}
  {{- end -}}
{{- end -}}
{{- with $values.restore -}}
  {{- if and .from .snapshot -}}
    {{- fail "set only one of restore.from and restore.snapshot" -}}
  {{- end -}}
  {{- $selectsBackup := or .timeline .keySecret (ne (toString .at) "latest") -}}
  {{- if and $.Release.IsInstall (not .from) -}}
    {{- if and (not .snapshot) (or .existingClaim $selectsBackup) -}}
      {{- fail (print "restore has no source, so nothing would be restored; set restore.from or "
        "restore.snapshot, or remove all restore values") -}}
    {{- else if $selectsBackup -}}
      {{- fail "restore.at, timeline and keySecret do not apply to a snapshot; remove them" -}}
    {{- end -}}
  {{- end -}}
  {{- if and (or .from .snapshot) (eq $values.clusterState "new") -}}
    {{- fail "clusterState=new could found an empty cluster instead of the restored one" -}}
  {{- end -}}
  {{- $hasPassword := or $values.auth.rootPassword $values.auth.existingSecret -}}
  {{- if and (or .from .snapshot) $values.auth.enabled (not $hasPassword) -}}
    {{- fail (print "a restore keeps the users of the backup; give its root password in "
      "auth.existingSecret or auth.rootPassword, or set auth.enabled=false if it has none") -}}
  {{- end -}}
{{- end -}}
{{- /* Every pod gets these settings, so --force-new-cluster would split the cluster. */ -}}
{{- $flags := $values.extraArgs -}}
{{- range $values.extraEnv -}}
  {{- $flags = append $flags (.name | lower | replace "_" "-" | replace "etcd-" "--") -}}
{{- end -}}
{{- $reserved := print "^--(name|data-dir|wal-dir|config-file|force-new-cluster|read-replica|"
  "found-once|initial-cluster.*|autopilot-(size|peers))(=|$)" -}}
{{- range $flags -}}
  {{- if regexMatch $reserved . -}}
    {{- fail (print "extraArgs and extraEnv must not set " .) -}}
  {{- end -}}
{{- end -}}
{{- $isScaling := ne (include "quoin.voters" . | int) (int $values.replicaCount) -}}
{{- if and $isScaling .Release.IsInstall (ne $values.clusterState "existing") -}}
  {{- fail "a new cluster needs as many pods (replicaCount) as voters" -}}
{{- end -}}
{{- end -}}

{{/* Helm would delete the StatefulSets of the old name, and with them all running pods. */}}
{{- define "quoin.checkName" -}}
{{- $selector := set (include "quoin.selector" . | fromYaml) "app.kubernetes.io/component"
  "member" -}}
{{- $names := list -}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items -}}
  {{- if deepEqual .spec.selector.matchLabels $selector -}}
    {{- $names = append $names .metadata.name -}}
  {{- end -}}
{{- end -}}
{{- /* The StatefulSet is missing in the upgrade that grows the volumes, but its pods run. */ -}}
{{- if and .Release.IsUpgrade (not $names) -}}
  {{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
    {{- $labels := .metadata.labels | default dict -}}
    {{- if deepEqual $labels (merge (deepCopy $selector) $labels) -}}
      {{- $names = append $names (regexReplaceAll "-[0-9]+$" .metadata.name "") -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if and .Release.IsUpgrade $names (not (has (include "quoin.name" .) $names)) -}}
  {{- fail (print "a new name would delete all running pods; set fullnameOverride=" (first $names)
    ", or restore a backup into a new release. If no pod has ever run, uninstall and delete the claims") -}}
{{- end -}}
{{- end -}}

{{/*
An install on kept claims continues their cluster, which cannot shrink without a quorum of its
voters. Takes root and previous (the data of the ConfigMap).
*/}}
{{- define "quoin.checkReinstall" -}}
{{- $values := .root.Values -}}
{{- $startsAnother := or (eq $values.clusterState "new") $values.restore.from
  $values.restore.snapshot (not (include "quoin.existingClaims" .root)) -}}
{{- /* Between the two steps of a growth, the added voters do not exist yet. */ -}}
{{- $voters := min .previous.voters (.previous.replicas | default .previous.voters) -}}
{{- if and (not $startsAnother) (lt (int $values.replicaCount) $voters) -}}
  {{- fail (printf "the kept claims belong to %d voters, and fewer pods may have no quorum; %s"
    $voters (print "install with replicaCount=" $voters " and then scale, or delete the claims to "
    "start an empty cluster")) -}}
{{- end -}}
{{- end -}}

{{/*
Rejects upgrades that a running cluster cannot follow. Takes root, previous (the data of the
ConfigMap) and live (the StatefulSet).
*/}}
{{- define "quoin.checkUpgrade" -}}
{{- $values := .root.Values -}}
{{- $source := $values.tls.peer.source -}}
{{- $mayKeepCa := and (eq $source "existingSecret") (ne .previous.peerTls "none") -}}
{{- if and (ne $source .previous.peerTls) (not $mayKeepCa) -}}
  {{- fail (print "tls.peer.source cannot change, because old and new pods could not connect; "
    "uninstall the release and install it again, which keeps the data") -}}
{{- end -}}
{{- if ne $values.clusterDomain .previous.clusterDomain -}}
  {{- fail (print "clusterDomain cannot change, because old and new pods could not connect; "
    "restore a backup into a new release") -}}
{{- end -}}
{{- if and $values.auth.enabled (eq .previous.auth "false") (not $values.auth.existingSecret) -}}
  {{- fail (print "auth.enabled affects only a new cluster; run `etcdctl auth enable`, then name "
    "the Secret with the root password in auth.existingSecret") -}}
{{- end -}}
{{- if ne (int $values.replicaCount) (int .live.spec.replicas) -}}
  {{- include "quoin.checkScaling" . -}}
{{- else if lt (int .previous.voters) (int .live.spec.replicas) -}}
  {{- /* The surplus pods are spares, which are not ready and would block the rollout. */ -}}
  {{- $isResized := ne (include "quoin.voters" .root) .previous.voters -}}
  {{- if and $isResized (not (include "quoin.outdatedPods" .)) -}}
    {{- fail (print "first complete the scaling with replicaCount=" .previous.voters) -}}
  {{- end -}}
{{- end -}}
{{- /* The override names one revision, so that --reuse-values cannot make it permanent. */ -}}
{{- if ne (int $values.repairRevision) .root.Release.Revision -}}
  {{- include "quoin.checkReadiness" . -}}
{{- end -}}
{{- end -}}

{{/*
A rollout deletes the last pod even if an earlier one is down. If no member is ready, there is no
quorum to protect. Two members also need their witness while one of them restarts.
*/}}
{{- define "quoin.checkReadiness" -}}
{{- $name := include "quoin.name" .root -}}
{{- $count := min .previous.voters .live.spec.replicas | int -}}
{{- $unready := list -}}
{{- range until $count -}}
  {{- $pod := printf "%s-%d" $name . -}}
  {{- if not (include "quoin.isReady" (list $.root $pod)) -}}
    {{- $unready = append $unready $pod -}}
  {{- end -}}
{{- end -}}
{{- $hasQuorum := lt (len $unready) $count -}}
{{- $witness := lookup "apps/v1" "StatefulSet" .root.Release.Namespace (print $name "-witness") -}}
{{- $pod := print $name "-witness-0" -}}
{{- if and (eq $count 2) $witness (not (include "quoin.isReady" (list .root $pod))) -}}
  {{- $unready = append $unready $pod -}}
{{- end -}}
{{- if and $hasQuorum $unready -}}
  {{- fail (print "not ready: " (join ", " $unready) "; restarting another pod could cost the "
    "quorum. Wait until all are ready or, if this upgrade is the repair, add "
    "--set repairRevision=" .root.Release.Revision) -}}
{{- end -}}
{{- end -}}

{{/* Takes a list of the root context and a pod name. Returns nothing unless the pod is ready. */}}
{{- define "quoin.isReady" -}}
{{- $pod := lookup "v1" "Pod" (first .).Release.Namespace (last .) -}}
{{- if not (dig "metadata" "deletionTimestamp" "" $pod) -}}
  {{- range dig "status" "conditions" list $pod -}}
    {{- if and (eq .type "Ready") (eq .status "True") }}true{{ end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/*
Autopilot resizes only when all voters have restarted with the new size. Pods that are added
earlier stay unready and block that rollout. Pods that are deleted earlier cost the quorum.
*/}}
{{- define "quoin.checkScaling" -}}
{{- $count := int .root.Values.replicaCount -}}
{{- $liveCount := int .live.spec.replicas -}}
{{- /* A StatefulSet that was scaled to zero has no member to protect. */ -}}
{{- if $liveCount -}}
  {{- $voters := include "quoin.voters" .root | int -}}
  {{- if or (ne $count (int .previous.voters)) (ne $count $voters) -}}
    {{- fail (printf "scale in two steps: upgrade with voters=%d and replicaCount=%d, %s"
      $count $liveCount "then change replicaCount") -}}
  {{- end -}}
  {{- if include "quoin.outdatedPods" . -}}
    {{- fail "not all pods have restarted with the new number of voters; try again later" -}}
  {{- end -}}
{{- end -}}
{{- range $ordinal := until (ternary $liveCount 0 (lt $count $liveCount)) -}}
  {{- $name := printf "%s-%d" (include "quoin.name" $.root) $ordinal -}}
  {{- $isReady := include "quoin.isReady" (list $.root $name) -}}
  {{- if and $isReady (ge $ordinal $count) -}}
    {{- fail (print $name " is still a voter; try again later") -}}
  {{- else if and (not $isReady) (lt $ordinal $count) -}}
    {{- fail (print $name " is not a ready voter; if it stays a learner, run "
      "`etcdctl member promote " $name "`") -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Lists the member pods that are missing, or lack the recorded number of voters. */}}
{{- define "quoin.outdatedPods" -}}
{{- $flag := print "--autopilot-size=" .previous.voters -}}
{{- range $ordinal := until (int .live.spec.replicas) -}}
  {{- $name := printf "%s-%d" (include "quoin.name" $.root) $ordinal -}}
  {{- $args := list -}}
  {{- range dig "spec" "containers" list (lookup "v1" "Pod" $.root.Release.Namespace $name) -}}
    {{- $args = concat $args (.args | default list) -}}
  {{- end -}}
  {{- if not (has $flag $args) }}{{ print $name " " }}{{ end -}}
{{- end -}}
{{- end -}}
