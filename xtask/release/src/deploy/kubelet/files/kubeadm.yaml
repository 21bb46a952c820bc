apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.77.0.1}
nodeRegistration: {name: node, taints: [], criSocket: "unix:///run/containerd/containerd.sock"}
# The node has no init system, and kube-proxy and CoreDNS run without pods.
skipPhases: [preflight, kubelet-finalize, addon]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: VERSION
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: [none]
clusterDNS: [10.77.0.1]
resolvConf: /dev/null
makeIPTablesUtilChains: false
volumePluginDir: /var/lib/kubelet/volume-plugins
# The machine's swap and free space are not the node's concern.
failSwapOn: false
evictionHard: {nodefs.available: 0%, imagefs.available: 0%}
imageGCHighThresholdPercent: 100
