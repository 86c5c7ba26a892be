# Adds the ports for application processes to compose.yaml. Delete those that you don't need.
#
#   for name in REDIS_PASSWORD GATEWAYWORKER_SECRET; do
#     grep -q "^ORBWEB_$name=" ~/orbweb.env || echo "ORBWEB_$name=$(openssl rand -hex 24)" >> ~/orbweb.env
#   done
#   docker compose --env-file ~/orbweb.env --file docs/deploy/compose.yaml --file docs/deploy/compose.ports.yaml up
#
# Your services reach these ports at n1, n2 and n3. Only the clients of GatewayWorker come from outside, on ports 8281
# to 8283. Never publish the others: they aren't encrypted, and Workerman's protocols have no password.
x-ports: &ports
  ORBWEB_REDIS_LISTEN: 0.0.0.0:6379
  ORBWEB_REDIS_PASSWORD: ${ORBWEB_REDIS_PASSWORD:?see the top of this file}
  ORBWEB_WORKERMAN_CHANNEL_LISTEN: 0.0.0.0:2206
  ORBWEB_WORKERMAN_GLOBAL_DATA_LISTEN: 0.0.0.0:2207
  ORBWEB_WORKERMAN_LISTEN_ANYWHERE: "true"
  ORBWEB_GATEWAYWORKER_LISTEN: 0.0.0.0:8282
  ORBWEB_GATEWAYWORKER_WORKERS_LISTEN: 0.0.0.0:1236
  # The `secretKey` of your BusinessWorkers and of GatewayClient.
  ORBWEB_GATEWAYWORKER_SECRET: ${ORBWEB_GATEWAYWORKER_SECRET:?see the top of this file}

services:
  n1:
    environment: *ports
    ports: ["8281:8282"]
  n2:
    environment: *ports
    ports: ["8282:8282"]
  n3:
    environment: *ports
    ports: ["8283:8282"]
