const { open } = require("leaselock");

open(process.argv[2])
  .lock("demo")
  .run(async (guard) => {
    await guard.renew();
    guard.check();
    console.log(`holds ${guard.name}`);
  });
