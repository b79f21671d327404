# Points this shell at a local Azurite, and creates a container for tests. Source it, so that the variables stay set.
# The signature uses Azurite's public default key. See docs/tasks/testing.md.
#
# shellcheck shell=sh

export AZURITE_BLOB_STORAGE_URL=http://127.0.0.1:10000 LEASELOCK_STORE=az://tests
export AZURE_STORAGE_CONNECTION_STRING=UseDevelopmentStorage=true
signature='sv=2019-12-12&ss=b&srt=c&sp=c&se=2100-01-01&sig=Kv7pPDHmTrwvAwDia4l1j7AdblxhdEN2wZYmRzSaomA%3D'
curl -X PUT "$AZURITE_BLOB_STORAGE_URL/devstoreaccount1/tests?restype=container&$signature"
