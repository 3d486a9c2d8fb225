# Five nodes of one private network. Create the network once, on any machine, and store its join code as a secret:
#   p2p-node --data-dir new network create cluster   (prints CODE, then a recovery code to keep; delete `new`)
#   kubectl create secret generic p2p-node --from-literal=code=CODE
#   kubectl apply -f packaging/kubernetes/p2p-node.yaml
apiVersion: v1
kind: Service
metadata:
  name: p2p-node
  labels: {app: p2p-node}
spec:
  # Each pod has its own DNS name. The name must resolve before the pod is ready, because the pods wait for each other.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: p2p-node}
  ports:
    - {name: tcp, port: 4242, protocol: TCP}
    - {name: quic, port: 4242, protocol: UDP}
    - {name: metrics, port: 9242, protocol: TCP}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: p2p-node
spec:
  # Three copies tolerate two absent pods: one planned disruption and one failure.
  maxUnavailable: 1
  selector:
    matchLabels: {app: p2p-node}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: p2p-node
spec:
  serviceName: p2p-node
  replicas: 5
  selector:
    matchLabels: {app: p2p-node}
  template:
    metadata:
      labels: {app: p2p-node}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9242"}
    spec:
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        # Changing ownership at every mount would make all files group-readable and a large volume slow to start.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        # Spreads the pods across hosts, because copies on the same host fail together.
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: p2p-node}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: p2p-node}
      containers:
        - name: p2p-node
          image: p2p-node
          args: [daemon]
          env:
            - {name: P2P_NODE_JOIN_FILE, value: /secret/code}
            - {name: P2P_NODE_METRICS, value: "0.0.0.0:9242"}
            # The dashboard requires its token and HTTPS; the health endpoints do not.
            - {name: P2P_NODE_HTTP, value: "0.0.0.0:4280"}
            - {name: P2P_NODE_HTTPS, value: "true"}
            - name: P2P_NODE_LABEL
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # Kubernetes 1.35 and later copy the node's zone to the pod. Without that label, all pods are at one site.
            - name: P2P_NODE_SITE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            # Zones share a fast network, which would otherwise contradict their labels.
            - {name: P2P_NODE_TRUST_SITE, value: "true"}
            - name: P2P_NODE_BOOTSTRAP
              value: /dns4/p2p-node-0.p2p-node/tcp/4242,/dns4/p2p-node-1.p2p-node/tcp/4242
          ports:
            - {name: tcp, containerPort: 4242, protocol: TCP}
            - {name: quic, containerPort: 4242, protocol: UDP}
            - {name: metrics, containerPort: 9242}
            - {name: http, containerPort: 4280}
          # A pod with a full or read-only disk is not ready, but still serves its chunks.
          startupProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 30
            timeoutSeconds: 10
          readinessProbe:
            httpGet: {path: /health/ready, port: http}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            # The limit also covers the libheif and ffmpeg processes, of which up to four run at once.
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: secret
          secret: {secretName: p2p-node, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
