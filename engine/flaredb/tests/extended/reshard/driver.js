// Runs commands through ioredis's cluster client. Input and output are as in driver.py.
const readline = require("readline");
const Redis = require("ioredis");

const nodes = process.argv[2].split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const faults = process.argv[3] === "faults";
const options = { redisOptions: { password: process.env.PASSWORD } };
if (faults) {
  // CLIENTS.md recommends this for writes that must not be applied twice.
  options.retryDelayOnFailover = 0;
  options.redisOptions.autoResendUnfulfilledCommands = false;
  options.redisOptions.maxRetriesPerRequest = 0;
}
const client = new Redis.Cluster(nodes, options);
client.on("error", (error) => {
  if (faults) return;
  console.error(error);
  process.exit(1);
});

const call = (target, [name, ...rest]) => target[name.toLowerCase()](...rest);
const failure = (error) => ({ error: String(error) });

// ioredis resends each redirected command of a pipeline on its own. Observe which ones it does.
const detached = new Set();
if (faults) {
  const send = client.sendCommand;
  client.sendCommand = (command, ...rest) => {
    if (command.redirection) detached.add(command);
    return send.call(client, command, ...rest);
  };
}

async function execute(commands, output) {
  if (commands.length === 1) return [await call(client, commands[0])];
  const pipeline = client.pipeline();
  for (const words of commands) call(pipeline, words);
  const queue = [...pipeline._queue];
  detached.clear();
  const results = await pipeline.exec();
  output.detached = queue.flatMap((command, place) => (detached.has(command) ? [place] : []));
  return results.map(([error, value]) => (error ? failure(error) : value));
}

client.once("ready", async () => {
  console.log("ready");
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const commands = JSON.parse(line);
    const output = { broken: 0, aborted: false };
    try {
      output.results = await execute(commands, output);
    } catch (error) {
      output.results = commands.map(() => failure(error));
      output.aborted = commands.length > 1;
    }
    console.log(JSON.stringify(output));
  }
  process.exit(0);
});
