# Three nodes on one machine as one cluster, clients on ports 8001 to 8003. The server API, the admin page and the
# metrics are on ports 9001 to 9003 of this machine only, and for your services at n1:9000, n2:9000 and n3:9000.
#
#   docker build --tag orbweb .     # or load the image of a release, and give it this name with `docker tag`
#   for name in SECRET TOKEN_HMAC_SECRET API_KEYS; do
#     grep -qs "^ORBWEB_$name=" ~/orbweb.env ||
#       (umask 077; echo "ORBWEB_$name=$(head -c 32 /dev/urandom | base64)" >> ~/orbweb.env)
#   done
#   docker compose --env-file ~/orbweb.env --file docs/deploy/compose.yaml up
#
# Keep that file: the nodes don't start with the volumes of another ORBWEB_SECRET.
# All three have the same settings but their name. Each names all as seeds: whichever restarts finds
# the others. Clients get the channels that their tokens or your backend give them; for namespaces mount a file and
# name it by ORBWEB_CONFIG. compose.ports.yaml adds the ports of Redis, Workerman and GatewayWorker.
name: orbweb

x-node: &node
  image: orbweb
  restart: unless-stopped
  # Longer than drain_timeout (30s), so that a node can hand over what it owns, with time for the last write to its data.
  stop_grace_period: 90s
  # Compose restarts no unhealthy container, so this can be readiness: for `up --wait` and `condition: service_healthy`.
  # Remove it for Docker Swarm.
  healthcheck:
    test: [CMD, orbweb, status, --ready]
  environment:
    ORBWEB_SECRET: ${ORBWEB_SECRET:?see the top of this file}
    ORBWEB_TOKEN_HMAC_SECRET: ${ORBWEB_TOKEN_HMAC_SECRET:?see the top of this file}
    ORBWEB_API_KEYS: ${ORBWEB_API_KEYS:?see the top of this file}
    ORBWEB_ADMIN_LISTEN: 0.0.0.0:9000
    ORBWEB_JOIN: n1:7400,n2:7400,n3:7400
    # Clients need a subscription token for channels such as $orders. A compose file writes "$" as "$$".
    ORBWEB_TOKEN_PRIVATE_PREFIX: $$
    # These would let every user read and write every channel without a namespace.
    # ORBWEB_CHANNELS_ALLOW_SUBSCRIBE: "true"
    # ORBWEB_CHANNELS_ALLOW_PUBLISH: "true"
    # Without this, each of the three nodes may use three quarters of the machine's memory.
    ORBWEB_MEMORY_MAX: 1GiB
    # Each node has a volume for it, so `docker compose down` and `up` lose nothing.
    ORBWEB_DATA_DIR: /var/lib/orbweb

services:
  n1:
    <<: *node
    command: [serve, --name, n1, --mesh-advertise, "n1:7400"]
    ports: ["8001:8000", "127.0.0.1:9001:9000"]
    volumes: ["n1:/var/lib/orbweb"]
  n2:
    <<: *node
    command: [serve, --name, n2, --mesh-advertise, "n2:7400"]
    ports: ["8002:8000", "127.0.0.1:9002:9000"]
    volumes: ["n2:/var/lib/orbweb"]
  n3:
    <<: *node
    command: [serve, --name, n3, --mesh-advertise, "n3:7400"]
    ports: ["8003:8000", "127.0.0.1:9003:9000"]
    volumes: ["n3:/var/lib/orbweb"]

volumes:
  n1:
  n2:
  n3:
