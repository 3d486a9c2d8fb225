# Five nodes of one private network on one host: docker compose -f packaging/container/compose.yaml up --build
# Before the first start, create the network on the first node:
#   docker compose -f packaging/container/compose.yaml run --rm one network create home
# Save the first output line (the join code) in a file `code` beside the README, readable by the containers' user. Keep
# the second line (the recovery code) on another machine.
name: p2p-node
x-node: &node
  build:
    context: ../..
    dockerfile: packaging/container/Dockerfile
  image: p2p-node
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: [/tmp]
  stop_grace_period: 15s
x-joins: &joins
  <<: *node
  command: [daemon, --join-file, /run/secrets/code]
  # A join code created before the daemon's first start contains no address.
  environment: {P2P_NODE_BOOTSTRAP: /dns4/one/tcp/4242}
  secrets: [code]
  depends_on: [one]
services:
  one:
    <<: *node
    ports: ["4242:4242/tcp", "4242:4242/udp"]
    volumes: ["one:/data"]
  two: { <<: *joins, volumes: ["two:/data"] }
  three: { <<: *joins, volumes: ["three:/data"] }
  four: { <<: *joins, volumes: ["four:/data"] }
  five: { <<: *joins, volumes: ["five:/data"] }
volumes: {one: {}, two: {}, three: {}, four: {}, five: {}}
secrets:
  code: { file: ../../code }
