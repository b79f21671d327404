# Runs the emulators in Docker, for testing your own programs. These commands start the stores and create their buckets.
# Give your program one of the three URLs as its store:
#
#   docker compose -f localstack/compose.yaml up -d
#   export LEASELOCK_TEST_LOCALSTACK='s3://locks?aws_endpoint=http://127.0.0.1:4566&aws_region=us-east-1&aws_allow_http=true&aws_access_key_id=test&aws_secret_access_key=test'
#   export LEASELOCK_TEST_AZURITE='az://locks?azure_storage_endpoint=http://127.0.0.1:10000/devstoreaccount1&azure_storage_account_name=devstoreaccount1&azure_storage_account_key=Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw%3D%3D&azure_allow_http=true'
#   export LEASELOCK_TEST_GCS='gs://locks?google_service_account_key=%7B%22gcs_base_url%22:%22http://127.0.0.1:4444%22%2C%22disable_oauth%22:true%2C%22client_email%22:%22%22%2C%22private_key%22:%22%22%2C%22private_key_id%22:%22%22%7D&google_allow_http=true'
#   localstack/check.sh    # creates `locks` in each store; repeat it until all are ok
#
# `docker compose -f localstack/compose.yaml down` stops the emulators and deletes their data.
#
# Ports are published only on the loopback interface. The account key in the Azurite URL isn't a secret. It's the fixed
# key that Microsoft publishes for its emulator.
name: leaselock

services:
  localstack:
    image: localstack/localstack:4.14.0
    environment:
      SERVICES: s3
    ports: ["127.0.0.1:4566:4566"]

  azurite:
    image: mcr.microsoft.com/azure-storage/azurite:3.38.0
    command: azurite-blob --blobHost 0.0.0.0 --blobPort 10000 --inMemoryPersistence --silent --skipApiVersionCheck --disableTelemetry
    ports: ["127.0.0.1:10000:10000"]

  # Conditional writes work only through the bridge: see gcs-bridge.py.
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
