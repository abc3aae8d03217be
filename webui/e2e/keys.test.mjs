// The API keys page, against real nodes: a key that the page creates must open another node.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, before, describe, it } from 'node:test';
import { accessible, newPage, noSideScroll, outDir, start, until } from './harness.mjs';
import { startNodes } from './nodes.mjs';

const binary = process.env.NODE_BINARY;
const owner = 'key-of-the-owner';

describe('API keys', { skip: binary ? false : 'needs NODE_BINARY' }, () => {
  let cluster;
  let env;
  before(async () => {
    cluster = await startNodes(binary, { net: '127.0.9', key: owner, flags: ['--self-bench', 'off'] });
    env = await start(cluster.url(1));
  });
  after(async () => {
    await env?.close();
    await cluster?.stop();
  });

  it('are created, counted and deleted', async () => {
    const page = await newPage(env, { hash: '#/keys' });
    await page.getByRole('dialog').getByLabel('API key').fill(owner);
    await page.getByRole('button', { name: 'Use key' }).click();
    await page.getByRole('rowheader', { name: 'owner' }).waitFor();
    const create = async (name, limits) => {
      await page.getByLabel('Name', { exact: true }).fill(name);
      await page.getByLabel('Limits').fill(limits);
      await page.getByRole('button', { name: 'Create key' }).click();
    };
    await create('laptop', 'fast');
    await page.getByRole('alert').getByText('"fast"').waitFor();
    await create('laptop', '30rpm, low');
    const key = await page.locator('.note.good .row code').innerText();
    const status = async (path, body) => {
      const response = await fetch(cluster.url(3) + path, { method: 'POST', headers: { Authorization: `Bearer ${key}` }, body: JSON.stringify(body) });
      await response.text();
      return response.status;
    };
    await until('another node accepts the key', async () => (await status('/v1/completions', { model: 'tandem-tiny', prompt: 'Hello', max_tokens: 2 })) === 200);
    const row = page.getByRole('row', { name: /^laptop/ });
    await row.getByText('infer, 30rpm, low').waitFor();
    await until('the request is counted', async () => {
      const { keys } = await (await fetch(`${env.url}/admin/keys`, { headers: { Authorization: `Bearer ${owner}` } })).json();
      return keys.some(({ usage }) => usage.requests === 1);
    });
    await create('phone', '');
    await row.locator('[data-label=Requests]').getByText('1', { exact: true }).waitFor();
    for (const width of [375, 1280]) {
      await page.setViewportSize({ width, height: 800 });
      await page.screenshot({ path: join(outDir, `ui-keys-${width}.png`), animations: 'disabled' });
      await noSideScroll(page);
    }
    await accessible(page);
    await page.getByRole('button', { name: 'Delete laptop' }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click();
    await row.waitFor({ state: 'detached' });
    await until('another node refuses the key', async () => (await status('/tokenize', { content: 'Hello' })) === 401);
    await page.clean();
  });

  it('reach a phone in a link that no server sees, and replace no key unasked', async () => {
    const created = await fetch(`${env.url}/admin/keys/create`, { method: 'POST', headers: { Authorization: `Bearer ${owner}` }, body: '{"name": "tablet"}' });
    const { key } = await created.json();
    const context = await env.browser.newContext();
    const asked = [];
    context.on('request', (request) => asked.push(request.url().replace(/#.*/, '')));
    const scanned = await newPage(env, { context, hash: `#key=${key}` });
    await scanned.locator('.model-select select').waitFor();
    assert.ok(![scanned.url(), ...asked].some((url) => url.includes(key)));
    const later = await newPage(env, { context, hash: '#key=sk-of-a-stranger' });
    await later.getByRole('dialog', { name: 'Use the key of this link?' }).getByRole('button', { name: 'Cancel' }).click();
    await later.reload();
    await later.locator('.model-select select').waitFor();
    await later.clean();
  });

  it('open only the pages of their scope, and the Connect page hands out no admin key', async () => {
    const page = await newPage(env, { hash: '#/connect' });
    const signIn = async (key) => {
      await page.getByRole('dialog').getByLabel('API key').fill(key);
      await page.getByRole('button', { name: 'Use key' }).click();
      await page.getByText('The key in the examples can only use models').waitFor();
    };
    const pages = async () => (await page.getByRole('navigation', { name: 'Pages' }).getByRole('link').allInnerTexts()).map((text) => text.trim());
    await signIn(owner);
    assert.equal((await pages()).length, 5);
    const examples = await page.locator('#main').innerText();
    assert.ok(!examples.includes(owner));
    const [, client] = /Bearer (sk-[\w-]+)/.exec(examples);

    await page.getByRole('button', { name: 'Sign out' }).click();
    await page.getByRole('dialog').waitFor();
    const refused = [];
    page.on('response', (response) => response.status() === 403 && refused.push(response.url()));
    await signIn(client);
    assert.deepEqual(await pages(), ['Chat', 'Cluster', 'Connect']);
    await page.getByText(`Bearer ${client}`).first().waitFor();
    await page.getByRole('link', { name: 'Cluster', exact: true }).click();
    await page.getByText('tandem keys create browser:infer+admin').waitFor();
    await page.getByRole('link', { name: 'Chat', exact: true }).click();
    await page.locator('.model-select select').waitFor();
    assert.equal(await page.getByRole('link', { name: 'Add a machine' }).count(), 0);
    await page.goto(`${env.url}/#/keys`);
    await page.getByText('needs a key with the scope admin').waitFor();
    await accessible(page);
    assert.deepEqual(refused, []);
    await page.clean();
  });
});
