// The weekly jobs of the Models page, on three real nodes (NODE_BINARY) with 30 models and a mock of Hugging Face.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { after, afterEach, before, describe, it } from 'node:test';
import { accessible, newPage, noSideScroll, outDir, start, until } from './harness.mjs';
import { startNodes } from './nodes.mjs';

const binary = process.env.NODE_BINARY;
const weights = readFileSync(new URL('../../node/models/builtin/tandem-tiny.gguf', import.meta.url));
const siblings = ['Q8_0', 'Q4_K_M'].map((quant) => ({ rfilename: `model-${quant}.gguf` }));
const repositories = [
  { id: 'unsloth/Coder-30B-A3B-Instruct-GGUF', downloads: 204_311, gated: false, siblings },
  { id: 'closed/Coder-Large-GGUF', downloads: 1200, gated: 'manual', siblings },
];
const families = ['Llama-3.2', 'Qwen3', 'gemma-3', 'Mistral-Small-3.2', 'Phi-4', 'granite-4.0', 'SmolLM3'];
const stored = families.flatMap((family) => ['1B', '4B', '12B', '27B'].map((size) => `hf.co/unsloth/${family}-${size}-Instruct-GGUF:Q4_K_M`));
const screens = { desktop: { width: 1280, height: 800 }, phone: { width: 390, height: 800 } };

/** startHub answers as the Hub's API does, with the built-in model as every file. A download stops halfway until hub.held resolves. */
async function startHub() {
  const hub = { held: Promise.resolve() };
  hub.server = createServer(async (request, response) => {
    const { pathname, searchParams } = new URL(request.url, 'http://hub');
    if (pathname === '/api/models') return response.end(JSON.stringify(repositories.filter(({ id }) => id.toLowerCase().includes(searchParams.get('search').toLowerCase()))));
    if (pathname.startsWith('/api/')) return response.end(JSON.stringify({ siblings: siblings.map((file) => ({ ...file, size: weights.length })) }));
    if (pathname.startsWith('/closed/')) return response.writeHead(401).end();
    response.writeHead(200, { 'Content-Length': weights.length }).write(weights.subarray(0, weights.length >> 1));
    await hub.held;
    return response.end(weights.subarray(weights.length >> 1));
  });
  await once(hub.server.listen(0, '127.0.0.1'), 'listening');
  return hub;
}

const card = (page, name) => page.locator('.card.model', { has: page.getByRole('heading', { name, exact: true }) });

const unfold = async (page, name) => {
  await page.getByLabel('Filter the models').fill(name);
  await card(page, name).getByRole('button', { name, exact: true }).click();
  return card(page, name);
};

describe('30 models on three nodes', { skip: binary ? false : 'needs NODE_BINARY' }, () => {
  let hub;
  let cluster;
  let env;
  const post = async (i, path, body) => {
    const response = await fetch(cluster.url(i) + path, { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body) });
    const text = await response.text();
    assert.equal(response.status, 200, text);
    return text;
  };
  const listed = async (i) => (await (await fetch(`${cluster.url(i)}/v1/models`)).json()).data;

  before(async () => {
    hub = await startHub();
    process.env.HF_ENDPOINT = `http://127.0.0.1:${hub.server.address().port}`;
    cluster = await startNodes(binary, { net: '127.0.4', flags: ['--model', 'tandem-tiny', '--self-bench', 'off'] });
    for (const [k, destination] of [...stored, 'qwen3:4b'].entries()) await post(1 + (k % 3), '/api/copy', { source: 'tandem-tiny', destination });
    await until('all are listed', async () => (await listed(1)).length === 30);
    env = await start(cluster.url(1));
  });

  afterEach(() => env.closePages());

  after(async () => {
    await env?.close();
    await cluster?.stop();
    hub.server.close().closeAllConnections();
  });

  for (const [screen, viewport] of Object.entries(screens)) {
    it(`stays short on a ${screen}, and searches`, async () => {
      const page = await newPage(env, { hash: '#/models', options: { viewport } });
      const height = () => page.locator('.page').evaluate((element) => element.scrollHeight);
      const check = async (name) => {
        await noSideScroll(page);
        await accessible(page);
        await page.setViewportSize({ ...viewport, height: (await height()) + 60 });
        await page.screenshot({ path: join(outDir, `models-${name}-${screen}.png`) });
        await page.setViewportSize(viewport);
      };
      await page.getByText('30 models').waitFor();
      await page.locator('.recommended[open] summary').click();
      assert.ok((await height()) < 2.5 * viewport.height, `${await height()} px`);
      await check('30');
      await page.getByRole('button', { name: 'Show 22 more' }).click();
      assert.equal(await page.locator('.card.model').count(), 30);

      await (await unfold(page, stored[14])).getByRole('button', { name: /^Customize/ }).click();
      await page.getByLabel('Pull a model').fill('coder');
      await page.keyboard.press('Enter');
      const results = page.locator('.results li');
      await results.first().getByText(/^It fits: /).waitFor();
      await results.last().locator('.misfit').waitFor();
      await results.last().getByText('gated').waitFor();
      await check('search');
      await page.clean();
    });
  }

  it('shows a pull on other pages and in other tabs, and deletes it everywhere', async () => {
    const page = await newPage(env, { hash: '#/models' });
    const name = `hf.co/${repositories[0].id}:Q8_0`;
    await page.getByText('30 models').waitFor();
    await page.getByLabel('Pull a model').fill('Coder-30B');
    await page.getByRole('button', { name: 'Search' }).click();
    await page.getByText(/^\d+ other quantization/).click();
    await page.locator('.quantizations .on-node', { hasText: 'Q8_0' }).getByText(/^It fits: /).waitFor();
    await page.screenshot({ path: join(outDir, 'models-quantizations.png') });
    await accessible(page);
    let release;
    hub.held = new Promise((resolve) => (release = resolve));
    await page.getByRole('button', { name: `Pull ${name}` }).click();
    await page.locator('progress[value]').waitFor();

    const other = await newPage({ ...env, url: cluster.url(2) }, { options: { viewport: screens.phone } });
    const strip = other.getByRole('link', { name: /Getting Coder-30B-A3B-Instruct-GGUF:Q8_0 on attic/ });
    await strip.getByText(/\d+ %/).waitFor();
    await other.locator('.model-select select').selectOption({ label: 'Qwen3-4B-Instruct-GGUF:Q4_K_M' });
    await accessible(other);
    await other.screenshot({ path: join(outDir, 'chat-pulling-phone.png') });
    release();
    await strip.waitFor({ state: 'detached' });

    await card(page, name).getByText('on disk on 3 machines').waitFor();
    await (await unfold(page, name)).getByRole('button', { name: /^Delete everywhere/ }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click();
    await card(page, name).waitFor({ state: 'detached' });
    for (const i of [1, 2, 3]) await until(`node ${i} has forgotten it`, async () => !(await listed(i)).some(({ id }) => id === name));
    await page.clean();
  });

  it('measures the layouts of a model', async () => {
    const page = await newPage(env, { hash: '#/models' });
    await (await unfold(page, 'tandem-tiny')).getByRole('button', { name: /^Measure layouts/ }).click();
    const trial = page.getByRole('region', { name: 'Layouts of tandem-tiny' });
    await trial.getByText(/takes about .* at most ten minutes/).waitFor();
    await trial.getByRole('button', { name: 'Start' }).click();
    await trial.getByRole('button', { name: 'Measure again' }).waitFor({ timeout: 300_000 });
    assert.match(await trial.getByRole('row', { name: /in use/ }).innerText(), /\/ \d/);
    for (const [screen, viewport] of Object.entries(screens)) {
      await page.setViewportSize(viewport);
      await noSideScroll(page);
      await accessible(page);
      await card(page, 'tandem-tiny').screenshot({ path: join(outDir, `models-layouts-${screen}.png`) });
    }
    await page.clean();
  });

  it('chooses the default model of all nodes, and saves settings under a name', async () => {
    const page = await newPage(env, { hash: '#/models' });
    const chosen = await unfold(page, stored[5]);
    await chosen.getByRole('button', { name: /^Make default/ }).click();
    await chosen.getByText('default', { exact: true }).waitFor();
    for (const i of [1, 2, 3]) await until(`node ${i} follows`, async () => (await listed(i)).filter((model) => model.default).map(({ id }) => id).join() === stored[5]);

    await chosen.getByRole('button', { name: /^Customize/ }).click();
    await chosen.getByLabel('System prompt').fill('Be brief.');
    await chosen.getByLabel('Maximum tokens').fill('2');
    await chosen.getByLabel('New name').fill('qwen3:4b');
    await chosen.getByRole('button', { name: 'Save' }).click();
    await chosen.getByRole('alert').getByText('already a model').waitFor();
    await chosen.getByLabel('New name').fill('brief');
    await chosen.getByRole('button', { name: 'Save' }).click();
    await page.getByText('31 models').waitFor();
    const { system, parameters } = JSON.parse(await post(1, '/api/show', { model: 'brief' }));
    assert.deepEqual([system, parameters.trim().split(/\s+/)], ['Be brief.', ['num_predict', '2']]);

    await page.getByRole('link', { name: 'Connect' }).click();
    await page.getByRole('button', { name: 'Open WebUI' }).click();
    await page.getByRole('region', { name: 'Open WebUI' }).getByText(`DEFAULT_MODELS=${stored[5]}`).waitFor();
    await page.clean();
  });
});
