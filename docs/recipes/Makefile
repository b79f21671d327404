ENVIRONMENT = staging

# One deployment per environment at a time, over all hosts.
deploy:
	leaselock run --require-store --wait 10m deploy/$(ENVIRONMENT) -- ./deploy $(ENVIRONMENT)

# Four processes on this host, but at most three exports at a time over all hosts.
export:
	printf '%s\n' ada grace edsger barbara | xargs -P 4 -I NAME leaselock run --require-store --limit 3 exports -- ./export NAME

.PHONY: deploy export
