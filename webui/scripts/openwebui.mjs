// Real Open WebUI, set up only with the text of the Connect page, chats and answers from a document.
// It is driven through its own HTTP API.
// Three nodes hold the chat model, the embedder and the reranker. `make test-open-webui` runs it in a
// network namespace of its own:
//
//   openwebui.mjs NODE OPEN_WEBUI_BIN CHAT.gguf EMBEDDER.gguf RERANKER.gguf

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, openSync, rmSync } from 'node:fs';
import { networkInterfaces, tmpdir } from 'node:os';
import { basename, join, resolve } from 'node:path';
import { newPage, outDir, start, until } from '../e2e/harness.mjs';
import { names, startNodes } from '../e2e/nodes.mjs';

const [binary, programs, chat, embedder, reranker] = process.argv.slice(2).map((path) => resolve(path));
const adminKey = 'the-key-of-the-owner';
const openWebUI = 'http://127.0.0.1:3000';
const patience = 300_000;

// The table has more than the 512 tokens that the embedder and the reranker take.
const table = Array.from({ length: 60 }, (_, i) => `${1001 + 37 * i},${(i * 7919) % 997}.${i},${(i * 31) % 89}`).join('\n');
// Each heading begins a chunk. Open WebUI gives the model the best three.
const handbook = Object.entries({
  Garden: 'The roses in the garden are watered on Mondays.',
  Meters: table,
  Bicycles: 'The bicycle shed stands behind the house. The code of the bicycle shed is 7391.',
  Repairs: 'A pump and tools for bicycles hang in the cellar.',
  Tools: 'The garden shed has no lock. Put the rake back after use.',
  Doors: 'The front door opens with a key, and has no code.',
  Waste: 'Paper is collected in the blue bin every second week.',
})
  .map(([heading, text]) => `# ${heading}\n\n${text}`)
  .join('\n\n');

/** @type {(url: string, body?: object, key?: string) => Promise<any>} */
async function ask(url, body, key = adminKey) {
  const response = await fetch(url, { method: body ? 'POST' : 'GET', headers: { Authorization: `Bearer ${key}`, 'Content-Type': 'application/json' }, body: JSON.stringify(body) });
  const text = await response.text();
  assert.equal(response.status, 200, `${url}: ${text}`);
  return JSON.parse(text);
}

/** readSetUp returns the page's shell text, with its line for pip in place of the one for Docker. @type {(env: object) => Promise<string>} */
async function readSetUp(env) {
  const page = await newPage(env, { hash: '#/connect' });
  await page.getByRole('textbox', { name: 'API key' }).fill(adminKey);
  await page.keyboard.press('Enter');
  await page.getByRole('button', { name: 'Open WebUI' }).click();
  const section = page.getByRole('region', { name: 'Open WebUI' });
  await section.getByText(`RAG_RERANKING_MODEL=${basename(reranker, '.gguf')}`).waitFor();
  await section.screenshot({ path: join(outDir, 'connect-open-webui.png') });
  const text = await section.locator('pre').innerText();
  assert.ok(!text.includes(adminKey), 'the page hands out the admin key');
  await page.context().close();
  return text.replace(/^docker run[^]*?^# (?=env )/m, 'exec ');
}

/** converse asks Open WebUI's default model. @type {(token: string, question: string, files?: object[]) => Promise<string>} */
async function converse(token, question, files) {
  const { default_models: model } = await ask(`${openWebUI}/api/config`, undefined, token);
  const { choices } = await ask(`${openWebUI}/api/chat/completions`, { model, files, stream: false, messages: [{ role: 'user', content: question }] }, token);
  console.log(`${question} → ${choices[0].message.content}`);
  return choices[0].message.content;
}

/** upload returns the id of a document once it is indexed. @type {(token: string, text: string) => Promise<string>} */
async function upload(token, text) {
  const body = new FormData();
  body.append('file', new Blob([text], { type: 'text/plain' }), 'handbook.txt');
  const response = await fetch(`${openWebUI}/api/v1/files/?process_in_background=false`, { method: 'POST', headers: { Authorization: `Bearer ${token}` }, body });
  assert.equal(response.status, 200);
  return (await response.json()).id;
}

assert.deepEqual(Object.keys(networkInterfaces()), ['lo'], 'run this in a network namespace of its own');
const home = mkdtempSync(join(tmpdir(), 'tandem-open-webui-'));
const own = [['--model', chat, '--ctx', '8192', '--parallel', '2'], ['--model', embedder], ['--model', reranker]];
const cluster = await startNodes(binary, { key: adminKey, flags: ['--self-bench', 'off', '--planner', 'off'], flagsOf: (i) => own[i - 1] });
let env;
let server;
try {
  // Greedy sampling makes the run repeatable.
  await ask(`${cluster.url(1)}/api/create`, { model: 'helper', from: basename(chat, '.gguf'), parameters: { temperature: 0, num_predict: 100 }, stream: false });
  await ask(`${cluster.url(1)}/admin/cluster/settings`, { name: 'default_model', value: 'helper' });
  env = await start(cluster.url(1));
  const setUp = await readSetUp(env);
  console.log(setUp);
  const log = openSync(join(outDir, 'open-webui.log'), 'w');
  server = spawn('bash', ['-ec', setUp], { cwd: home, stdio: ['ignore', log, log], env: { PATH: `${programs}:/usr/bin:/bin`, HOME: home, DATA_DIR: home } });
  const answers = async () => {
    assert.equal(server.exitCode, null, `Open WebUI has ended; see ${outDir}`);
    return (await fetch(`${openWebUI}/health`).catch(() => null))?.ok;
  };
  await until('Open WebUI answers', answers, patience);

  const { token } = await ask(`${openWebUI}/api/v1/auths/signup`, { name: 'Owner', email: 'owner@example.com', password: 'a long password' }, '');
  assert.match(await converse(token, 'What is the capital of France?'), /Paris/);
  const files = [{ type: 'file', id: await upload(token, handbook) }];
  assert.match(await converse(token, 'What is the code of the bicycle shed?', files), /7391/);

  // Open WebUI hides a failing reranker, so the nodes' own records decide.
  const { requests } = await ask(`${cluster.url(1)}/admin/requests?limit=200`);
  console.table(requests.map(({ endpoint, model, status, prompt_tokens, cached_tokens }) => ({ endpoint, model, status, prompt_tokens, cached_tokens })));
  for (const model of ['helper', basename(embedder, '.gguf'), basename(reranker, '.gguf')]) {
    assert.ok(requests.some((request) => request.model.startsWith(model) && request.status === 200), `no request for ${model}`);
  }
  assert.deepEqual(requests.filter(({ status }) => status !== 200), []);
  console.log(`ok: Open WebUI chats and answers from a document, on ${names.join(', ')}; its log is in ${outDir}`);
} finally {
  await env?.close();
  if (server?.exitCode === null && server.kill('SIGKILL')) await once(server, 'exit');
  await cluster.stop();
  rmSync(home, { recursive: true, force: true });
}
