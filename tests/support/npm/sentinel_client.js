// Finds the master through Sentinel with ioredis, writes a key, and prints the port that it has reached.
//
//     node sentinel_client.js MASTER_NAME SENTINEL_PORT

const Redis = require("ioredis");

const [name, port] = process.argv.slice(2);
const client = new Redis({ name, sentinels: [{ host: "127.0.0.1", port }], sentinelRetryStrategy: null });
client.set("ioredis", "value").then(() => {
  console.log(client.stream.remotePort);
  client.disconnect();
});
