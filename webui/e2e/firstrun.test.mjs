// The first run of a real node (NODE_BINARY) that has no model, against a mock of Hugging Face.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, afterEach, before, describe, it } from 'node:test';
import { accessible, answer, ask, idle, newPage, noSideScroll, outDir, start, until } from './harness.mjs';

const binary = process.env.NODE_BINARY;
const weights = readFileSync(new URL('../../node/models/builtin/tandem-tiny.gguf', import.meta.url));
const siblings = ['UD-Q4_K_M', 'Q4_K_M', 'UD-Q8_K_XL', 'Q8_0', 'MXFP4'].map((quant) => ({ rfilename: `model-${quant}.gguf`, size: weights.length }));
const screens = { desktop: { width: 1280, height: 800 }, phone: { width: 360, height: 740 } };

/** startHub serves the built-in model under every GGUF repository. A download stops halfway until hub.held resolves. */
async function startHub() {
  const hub = { downloads: 0, held: Promise.resolve() };
  hub.server = createServer(async (request, response) => {
    if (!request.url.includes('-GGUF/')) return response.writeHead(404).end();
    if (request.url.startsWith('/api/')) return response.end(JSON.stringify({ siblings }));
    hub.downloads++;
    response.writeHead(200, { 'Content-Length': weights.length }).write(weights.subarray(0, weights.length >> 1));
    await hub.held;
    return response.end(weights.subarray(weights.length >> 1));
  });
  await once(hub.server.listen(0, '127.0.0.1'), 'listening');
  return hub;
}

describe('the first run', { skip: binary ? false : 'needs NODE_BINARY' }, () => {
  let hub;
  let home;
  let node;
  let env;

  before(async () => {
    hub = await startHub();
    home = mkdtempSync(join(tmpdir(), 'tandem-first-'));
    const flags = ['--name', 'attic', '--data-dir', join(home, 'data'), '--listen', '127.0.0.1:0', '--gossip', '127.0.0.1:0', '--peer', '127.0.0.1:0', '--threads', '3'];
    const hubURL = `http://127.0.0.1:${hub.server.address().port}`; // as a proxy, it refuses the download of an engine
    node = spawn(binary, flags, { stdio: ['ignore', 'pipe', 'ignore'], env: { HOME: home, HF_ENDPOINT: hubURL, HTTPS_PROXY: hubURL } });
    let banner = '';
    node.stdout.on('data', (text) => (banner += text));
    await until('the node suggests a model', () => banner.includes('tandem pull'));
    env = await start(/web UI +(\S+)/.exec(banner)[1]);
  });

  afterEach(() => env.closePages());

  after(async () => {
    await env?.close();
    if (node.exitCode === null && node.kill('SIGTERM')) await once(node, 'exit');
    hub.server.close().closeAllConnections();
    rmSync(home, { recursive: true, force: true });
  });

  for (const [screen, viewport] of Object.entries(screens)) {
    it(`offers a model and lists others on a ${screen}, without downloading`, async () => {
      const page = await newPage(env, { options: { viewport } });
      const check = async (name) => {
        await noSideScroll(page);
        await accessible(page);
        await page.screenshot({ path: join(outDir, `${name}-${screen}.png`) });
      };
      await page.getByRole('region', { name: 'Suggested model' }).getByText(/iB download plus the llama.cpp engine, context/).waitFor();
      await page.getByText('Smaller download').waitFor();
      await check('first-run');
      await page.getByRole('link', { name: 'Add a machine' }).click();
      await page.getByRole('button', { name: 'Create an invitation' }).click();
      await page.getByLabel('Cluster secret').fill(readFileSync(join(home, 'data', 'secret'), 'utf8').trim());
      await page.keyboard.press('Enter');
      await page.getByRole('region', { name: 'shell line' }).getByText('TANDEM_INVITATION=').waitFor();
      await check('invitation');
      await page.goto(`${env.url}/#/models`);
      await page.locator('.recommended li', { hasText: /^(Best|Too slow) for chat/ }).getByRole('button', { name: /^Pull hf\.co\// }).waitFor();
      await check('models');
      assert.equal(hub.downloads, 0);
      await page.clean();
    });
  }

  it('says whether any reference fits, and stores nothing', async () => {
    const page = await newPage(env, { hash: '#/models' });
    for (const [ref, verdict] of [['hf.co/org/missing', /no such model/], ['hf.co/org/Other-GGUF', /^It fits: [\d.]+ MiB download/]]) {
      await page.getByLabel('Pull a model').fill(ref);
      await page.getByRole('button', { name: 'Check fit' }).click();
      await page.locator('.pull').getByRole('status').getByText(verdict).waitFor();
    }
    await page.screenshot({ path: join(outDir, 'models-fit.png') });
    const { data } = await (await fetch(`${env.url}/v1/models`)).json();
    assert.deepEqual(data.map(({ id }) => id), ['tandem-tiny']);
  });

  it('offers other models if the engine cannot be installed', async () => {
    const page = await newPage(env);
    const offer = page.getByRole('region', { name: 'Suggested model' });
    const withEngine = offer.locator('.offered', { hasText: 'llama.cpp engine' }).first();
    await withEngine.getByRole('button').click();
    await offer.getByRole('alert').getByText(/could not be installed/).waitFor({ timeout: 120_000 });
    await withEngine.waitFor({ state: 'detached' });
    await offer.getByText(/(Best|Slow) fit/).waitFor();
    await page.screenshot({ path: join(outDir, 'first-run-no-engine.png') });
  });

  it('pulls the offer while the small model answers, and then chats with it', async () => {
    let release;
    hub.held = new Promise((resolve) => (release = resolve));
    const page = await newPage(env);
    const offer = page.getByRole('region', { name: 'Suggested model' });
    const ref = await offer.locator('strong').last().innerText();
    await offer.getByRole('button', { name: `Pull ${ref}` }).click();
    await offer.locator('progress[value]').waitFor();
    await page.screenshot({ path: join(outDir, 'first-run-pulling.png') });
    await ask(page, 'What is tandem?');
    await answer(page).locator('.md').waitFor();
    await idle(page);
    await page.getByRole('link', { name: 'New chat' }).last().click();
    await offer.getByRole('progressbar').waitFor();
    release();
    await offer.waitFor({ state: 'detached' });
    await until('the chat has the new model', async () => (await page.locator('.model-select select').inputValue()) === ref);
    await page.clean();
  });

  it('pulls a recommended model from the Models page', async () => {
    const page = await newPage(env, { hash: '#/models' });
    const list = page.locator('.recommended');
    const button = list.locator('li', { hasText: 'Best for embeddings' }).getByRole('button');
    const ref = (await button.getAttribute('aria-label')).replace('Pull ', '');
    await button.click();
    await page.getByRole('heading', { name: ref, exact: true }).waitFor();
    await list.locator('li', { hasText: ref }).getByText('downloaded').waitFor();
    await page.clean();
  });
});
