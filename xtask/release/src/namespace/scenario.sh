# Deletes a namespace, and follows docs/repair/recover-keys.md. `cargo xtask namespace` runs
# this script in an empty directory, and terminates the servers afterwards.
set -Eeuo pipefail
trap 'echo "failed in line $LINENO: $BASH_COMMAND" >&2' ERR

fixtures=$(dirname "$0")
export KUBECONFIG=$PWD/kubeconfig TMPDIR=$PWD/tmp

shop() { kubectl --namespace shop "$@"; }
fails() { ! "$@" || { echo "unexpected success: $*" >&2; false; }; }
revision() { kv-cli --output json put marker '' | jq .revision; }
has_web_pods() { [ "$(shop get pods --selector app=web --output name | wc -l)" = 2 ]; }

eventually() {
    local deadline=$((SECONDS + 180))
    until "$@" > attempt.log 2>&1; do
        [ $SECONDS -lt $deadline ] || { echo "timed out: $*"; cat attempt.log; exit 1; }
        sleep 1
    done
}

await_archive() {
    eventually kv-backup restore archive -i key.txt --revision "$(revision)" -o probe.snap --force
}

contents() {
    shop get namespace/shop deployment/web service/{web,headless} configmap/prices \
        secret/password tea/sencha --output json |
        jq '.items[] | {kind, labels: .metadata.labels, data, spec}
            | if .spec.clusterIP == "None" then . else del(.spec["clusterIP", "clusterIPs"]) end'
}

# With UIDs and resource versions.
elsewhere() { kubectl --namespace default get configmaps,services --output json; }

start_control_plane() {
    kv-server > kv-server.log 2>&1 &
    kv-backup run archive --recipient "$(kv-backup keygen key.txt)" 2> kv-backup.log &
    eventually revision
    await_archive

    openssl genrsa -out accounts.key 2048
    echo secret,admin,admin,system:masters > tokens
    cat > encryption.yaml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets]
  providers: [{aescbc: {keys: [{name: first, secret: "$(openssl rand -base64 32)"}]}}]
END
    kube-apiserver --etcd-servers http://127.0.0.1:9080 --cert-dir . --token-auth-file tokens \
        --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none \
        --service-account-issuer test --service-account-key-file accounts.key \
        --service-account-signing-key-file accounts.key --service-cluster-ip-range 10.96.0.0/12 \
        --authorization-mode RBAC --encryption-provider-config encryption.yaml 2> api-server.log &

    kubectl config set-cluster live --server https://127.0.0.1:6443 \
        --certificate-authority apiserver.crt
    kubectl config set-credentials admin --token secret
    kubectl config set-context live --cluster live --user admin
    kubectl config use-context live
    eventually kubectl get --raw /readyz

    kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
        --service-account-private-key-file accounts.key --flex-volume-plugin-dir plugins \
        2> controller-manager.log &
    eventually kubectl get serviceaccount/default configmap/kube-root-ca.crt
}

# Gives a ConfigMap an owner that is not its controller.
set_owner() {
    shop patch configmap "$1" --patch "metadata: {ownerReferences:
        [{apiVersion: apps/v1, kind: Deployment, name: web, uid: $old_uid}]}"
}

set_conversion() {
    kubectl patch crd teas.example.com --type merge --patch "spec: {conversion: {$1}}"
}

# Applies a ConfigMap with this data, as a tool with its own field manager does.
deploy() {
    printf 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: release}\ndata: {%s}\n' "$1" |
        shop apply --server-side --field-manager deployer --filename -
}

create_shop() {
    kubectl apply --filename "$fixtures/cluster.yaml"
    kubectl create namespace shop
    kubectl label namespace shop team=tea
    eventually shop apply --filename "$fixtures/shop.yaml"
    deploy 'version: first, debug: verbose'
    eventually has_web_pods
    eventually shop wait job/finished --for condition=Complete
    eventually shop wait pvc/orders --for 'jsonpath={.status.phase}=Bound'

    old_uid=$(shop get deployment web --output 'jsonpath={.metadata.uid}')
    set_owner prices
    kv-cli get /registry/secrets/shop/password > stored-secret
    grep --quiet k8s:enc:aescbc stored-secret
    fails grep --quiet sesame stored-secret
}

delete_shop() {
    shop create configmap early
    shop delete configmap early
    shop patch configmap prices --patch 'data: {tea: "last write"}'
    contents > before.json
    kubectl apply --filename "$fixtures/absent-servers.yaml"
    set_conversion 'strategy: Webhook, webhook: {conversionReviewVersions: [v1],
        clientConfig: {service: {namespace: default, name: absent}}}'
    intact=$(revision)

    kubectl delete namespace shop --wait=false
    terminating=$(revision)
    # The absent servers would block the deletion.
    set_conversion 'strategy: None, webhook: null'
    eventually kubectl delete --ignore-not-found --filename "$fixtures/absent-servers.yaml"
    kubectl wait namespace/shop --for delete --timeout 3m

    # The key of this namespace begins with the key of the other one.
    kubectl create namespace shop-2
    kubectl delete namespace shop-2

    kubectl create configmap later --from-literal written=afterwards
    kubectl create service clusterip takes-the-address --tcp 80 --clusterip 10.96.0.80
    kv-cli compact "$(revision)"
    fails kv-cli get /registry/namespaces/shop --revision "$intact" 2> compacted.log
    grep --quiet compacted compacted.log
    await_archive
}

recover_shop() {
    elsewhere > elsewhere.json
    quorate-recover-namespace archive shop recovered --identity key.txt --since='1h ago' \
        --work-dir tmp -- --encryption-provider-config encryption.yaml 2>&1 | tee recovery.log
    fails grep 'further back' recovery.log
    [ "$(sed -n 's/^  --revision [0-9]*: //p' recovery.log)" = '1 configmaps, first early' ]
    [ -z "$(kubectl get namespace shop --ignore-not-found)" ]
    [ "$(stat --format %a recovered)" = 700 ]

    kubectl patch pv retained --patch '{"spec": {"claimRef": {"uid": null}}}'
    kubectl apply --server-side --filename recovered
    quorate-recover-namespace --restore-owners recovered
}

check_shop() {
    eventually has_web_pods
    eventually shop wait pvc/orders --for 'jsonpath={.status.phase}=Bound'
    eventually shop wait secret/robot --for 'jsonpath={.data.token}'

    # Once the garbage collector has deleted this later object, it has seen the recovered ones.
    shop create configmap orphan
    set_owner orphan
    eventually fails shop get configmap orphan

    contents | diff before.json -
    elsewhere | diff elsewhere.json -
    [ "$(shop get jobs --output name)" = job.batch/pending ]
    [ "$(jq --raw-output '.items[].metadata.name' recovered/3-pod.json)" = bare ]
    fails grep -E '"kind": "(ReplicaSet|Endpoints|EndpointSlice|Event)"' recovered/*.json

    # The next release changes one field and removes another. A retry does not take them back.
    deploy 'version: second'
    quorate-recover-namespace --restore-owners recovered 2>&1
    [ "$(shop get configmap release --output 'jsonpath={.data}')" = '{"version":"second"}' ]
}

check_mistakes() {
    fails quorate-recover-namespace archive sho typo --identity key.txt 2> typo.log
    grep 'found no deletion' typo.log

    fails quorate-recover-namespace archive shop live --identity key.txt \
        -- --etcd-servers=http://127.0.0.1:9080 2> live.log
    grep 'must use the copy' live.log

    # The moment is too late, and the key of the Secrets is missing.
    fails quorate-recover-namespace archive shop partial --identity key.txt \
        --revision "$terminating" 2> partial.log
    grep 'further back' partial.log
    grep 'incomplete: cannot read secrets\.' partial.log
    diff {recovered,partial}/2-configmap.json

    [ -z "$(ls tmp)" ]
    [ "$(pgrep --count --exact 'kv-server|kube-apiserver')" = 2 ]
}

source "$fixtures/quota.sh"

hash kube-apiserver kube-controller-manager kubectl jq openssl
ip link set lo up
mkdir tmp

start_control_plane >> steps.log
create_shop >> steps.log
delete_shop >> steps.log
echo "$(kube-apiserver --version): the namespace is deleted, and the history is compacted"

recover_shop
check_shop >> steps.log
echo "the objects are back and stay, and the later writes are unchanged"

check_mistakes >> steps.log
echo "mistakes are reported, and no file or process is left behind"

check_quota >> steps.log
echo "a custom resource has filled its quota, and stopped only itself: $(head -n 1 rejected.log)"
