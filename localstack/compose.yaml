# Runs the emulators in Docker, for testing your own programs:
#   docker compose -f localstack/compose.yaml up -d
# Export the variables listed in README.md, then run `localstack/check.sh` to create the `locks` bucket.
# Ports are published only on the loopback interface. `down` deletes all data.
name: leaselock

services:
  localstack:
    image: localstack/localstack:4.14.0
    environment:
      SERVICES: s3
    ports: ["127.0.0.1:4566:4566"]

  azurite:
    image: mcr.microsoft.com/azure-storage/azurite:3.37.0
    command: azurite-blob --blobHost 0.0.0.0 --blobPort 10000 --inMemoryPersistence --silent --skipApiVersionCheck --disableTelemetry
    ports: ["127.0.0.1:10000:10000"]

  # Conditional writes work only through the bridge: see README.md.
  fake-gcs-server:
    image: fsouza/fake-gcs-server:1.54.0
    command: -scheme http -port 4443 -backend memory -public-host fake-gcs-server:4443 -log-level error

  gcs-bridge:
    image: python:3.13-alpine
    init: true
    command: python3 /gcs-bridge.py --host 0.0.0.0 --port 4444 --upstream fake-gcs-server:4443
    volumes: ["./gcs-bridge.py:/gcs-bridge.py:ro"]
    depends_on: [fake-gcs-server]
    ports: ["127.0.0.1:4444:4444"]
