// Finds the master and a replica through Sentinel with ioredis, and prints the ports that it has reached.
//
//     node sentinel_client.js MASTER_NAME SENTINEL_PORT

const Redis = require("ioredis");

async function portOf(role) {
  const [name, port] = process.argv.slice(2);
  const client = new Redis({ name, role, sentinels: [{ host: "127.0.0.1", port }], sentinelRetryStrategy: null });
  await client.set("ioredis", role);
  const reached = client.stream.remotePort;
  client.disconnect();
  return reached;
}

Promise.all(["master", "slave"].map(portOf)).then((ports) => console.log(JSON.stringify(ports)));
