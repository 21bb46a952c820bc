# A custom resource fills its quota by prefix, as in docs/operate/quotas.md. `scenario.sh` sources
# this file, and calls `check_quota` while its control plane runs.

reports=/registry/runaway.example.com/

report() {
    cat <<END
---
apiVersion: runaway.example.com/v1
kind: Report
metadata: {name: report-$1, finalizers: [$2]}
spec: {text: $(printf '%08000d' 0 | tr 0 x)}
END
}

has_state() {
    kv-cli --output json quota list |
        jq --exit-status "any(.prefix == \"$reports\" and .state == \"$1\")"
}

define_reports() {
    kubectl apply --filename - <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: reports.runaway.example.com}
spec:
  group: runaway.example.com
  scope: Namespaced
  names: {kind: Report, plural: reports}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
END
    kubectl wait crd/reports.runaway.example.com --for condition=Established
}

# Every second object has a finalizer. Together they take a third more than the quota.
fill_reports() {
    for number in $(seq 80); do
        report "$number-held" example.com/hold
        report "$number-free" ''
    done > reports.yaml

    fails kubectl create --filename reports.yaml 2> rejected.log
    grep "the prefix \"$reports\" has reached its quota of 1048576 bytes" rejected.log
    has_state full
}

check_other_writes() {
    kubectl run "beside-$1" --image none
    kubectl apply --filename - <<END
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: node, namespace: kube-node-lease}
spec: {holderIdentity: node, renewTime: "$(date --utc +%FT%T.%6NZ)"}
END
    kubectl get --raw /readyz
    kv-cli status
}

# The API server first adds a deletion timestamp to an object with a finalizer, which enlarges it.
delete_reports() {
    kubectl delete reports --all --wait=false
    held=$(kubectl get reports --output json | jq '.items | map(.metadata.deletionTimestamp)')
    jq --exit-status 'length > 50 and all' <<< "$held"
    has_state full

    kubectl get reports --output name |
        xargs kubectl patch --type merge --patch '{"metadata": {"finalizers": null}}'
    [ -z "$(kubectl get reports --output name)" ]
}

check_quota() {
    kv-cli quota set /registry/ --each-child --size 1MiB 2>&1
    define_reports
    fill_reports
    check_other_writes full

    # Objects must be deletable even far above the limit.
    kv-cli quota set "$reports" --size 256KiB
    has_state full
    check_other_writes lowered
    delete_reports

    eventually has_state open
    report again '' | kubectl create --filename -
}
