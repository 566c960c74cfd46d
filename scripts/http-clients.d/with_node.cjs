// Checks a sidecar's HTTP API with Node's fetch and with axios. Part of scripts/http-clients, which
// passes the sidecar's URL as the argument, and its bearer token in the variable TOKEN.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const axios = require("axios");

const base = process.argv[2];
const authorization = `Bearer ${process.env.TOKEN}`;

async function withFetch() {
  // Sends a request, and asserts that the response has this status.
  const ask = async (status, method, path, headers = {}, body = undefined) => {
    const response = await fetch(base + path, { method, body, headers: { authorization, ...headers } });
    assert.equal(response.status, status, `${method} ${path}`);
    return response;
  };
  const key = "/v1/kv/fetch";
  const tag = (await ask(200, "PUT", key, { "if-none-match": "*" }, "one")).headers.get("etag");
  // These three must be refused: two preconditions are false (412), and 10 MiB is too large (413).
  await ask(412, "PUT", key, { "if-none-match": tag }, "two");
  await ask(413, "PUT", key, {}, Buffer.alloc(10 << 20));
  await ask(412, "HEAD", key, { "if-match": '"999999"' });
  assert.equal(await (await ask(200, "GET", key)).text(), "one");
  const watch = await ask(200, "GET", "/v1/watch/fetch", { accept: "text/event-stream" });
  await ask(200, "DELETE", key, { "if-match": tag });
  let text = "";
  for await (const piece of watch.body) {
    text += Buffer.from(piece);
    if (text.includes("event: delete")) break;
  }
  assert.match(text, /event: delete/);
  console.log(`fetch of Node ${process.version}: passed`);
}

async function withAxios() {
  const api = axios.create({ baseURL: `${base}/v1`, headers: { authorization } });
  await api.put("kv/axios", { color: "red" });
  // axios asks for JSON by default, so the sidecar wraps the value in a JSON object, unless `raw`
  // is set.
  assert.equal((await api.get("kv/axios")).data.value, '{"color":"red"}');
  assert.deepEqual((await api.get("kv/axios", { params: { raw: true } })).data, { color: "red" });
  await assert.rejects(api.put("kv/axios", Buffer.alloc(10 << 20)), { status: 413 });
  const watch = await api.get("watch/axios", { responseType: "stream" });
  await api.delete("kv/axios", { headers: { "if-match": "*" } });
  const [line] = await once(watch.data, "data");
  assert.equal(JSON.parse(line).type, "delete");
  watch.data.destroy();
  console.log(`axios ${axios.VERSION}: passed`);
}

withFetch().then(withAxios).then(() => process.exit(0));
