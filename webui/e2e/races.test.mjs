// Input that arrives while the web UI still waits for something. Each test holds back the
// response or frame in question, so the order does not depend on the machine's speed.

import assert from 'node:assert/strict';
import { after, afterEach, before, describe, it } from 'node:test';
import { baseURL, newPage, start, until } from './harness.mjs';

/** hold lets matching requests reach the node, and delays their responses until release(). */
async function hold(page, pattern) {
  const held = {};
  const released = new Promise((resolve) => (held.release = resolve));
  const delay = async (route) => {
    const response = await route.fetch();
    await released;
    await route.fulfill({ response });
  };
  await page.route(pattern, delay);
  return held;
}

async function press(button) {
  await button.focus();
  await button.page().keyboard.press('Space');
}

describe('input during a slow response', { skip: baseURL ? 'needs the stand-in' : false }, () => {
  let env;
  let page;
  const button = (name) => page.getByRole('button', { name });
  before(async () => (env = await start()));
  after(() => env.close());
  afterEach(async () => {
    await page.unrouteAll({ behavior: 'ignoreErrors' });
    await env.closePages();
    env.fake.alone();
  });

  it('unpins while the list reloads after an eviction', async () => {
    page = await newPage(env, { hash: '#/kv' });
    await page.getByText('You are a careful').click();
    await button(/^Evict You/).click();
    const list = await hold(page, '**/admin/kv/prefixes*');
    await page.getByRole('dialog').getByRole('button', { name: 'Evict' }).click();
    await page.getByRole('alert').filter({ hasText: 'because they are pinned' }).waitFor();
    await press(button(/^Unpin You/));
    await page.keyboard.press('Space');
    list.release();
    await button(/^Pin You/).waitFor();
    assert.deepEqual(env.fake.state.asked.map(([, path]) => path), ['/admin/kv/evict', '/admin/kv/unpin']);
    assert.match(await page.evaluate(() => document.activeElement.ariaLabel), /^Pin You/);
  });

  it('resumes a node that is shown as draining before the drain request returns', async () => {
    env.fake.cluster();
    page = await newPage(env, { hash: '#/cluster/machine/n2' });
    const drain = await hold(page, '**/admin/cluster/drain');
    await button('Drain cellar').click();
    await page.getByRole('dialog').getByRole('button', { name: 'Drain' }).click();
    await press(button('Resume cellar'));
    drain.release();
    await button('Drain cellar').waitFor();
  });

  it('unloads a model that is shown as loaded before the load request returns', async () => {
    page = await newPage(env, { hash: '#/models' });
    const load = await hold(page, '**/admin/models/load');
    await button(/^Load other-1b/).click();
    await press(button(/^Unload other-1b/));
    load.release();
    await button(/^Load other-1b/).waitFor();
  });

  it('keeps what is typed while a setting is saved', async () => {
    page = await newPage(env, { hash: '#/planner' });
    const field = page.locator('#setting-slo-ttft-ms');
    await field.fill('700');
    const save = await hold(page, '**/admin/cluster/settings');
    await field.press('Enter');
    await until('the node has the setting', () => env.fake.state.asked.length > 0);
    await field.fill('800');
    save.release();
    await page.getByText('in ms is 700').waitFor({ state: 'attached' });
    assert.equal(await field.inputValue(), '800');
  });

  it('keeps the focus when the page learns the id of its machine', async () => {
    const context = await env.browser.newContext();
    let release;
    const released = new Promise((resolve) => (release = resolve));
    await context.route('**/admin/cluster/events', (route) => released.then(() => route.continue()));
    page = await newPage(env, { context, hash: '#/kv' });
    await page.getByText('The first 256').click();
    await button(/^Evict The first/).focus();
    release();
    await page.locator('details[open] .on-node', { hasText: 'attic' }).waitFor();
    assert.match(await page.evaluate(() => document.activeElement.ariaLabel ?? 'nothing'), /^Evict The first/);
  });

  it('leaves the focus where it was moved after a dialog closed', async () => {
    page = await newPage(env, { hash: '#/kv' });
    await page.getByText('The first 256').click();
    await button(/^Evict The first/).click();
    const focused = await page.getByRole('dialog').evaluate(async (dialog) => {
      dialog.querySelector('button').click();
      await Promise.resolve(); // rendered, not yet painted
      const restored = document.activeElement.ariaLabel;
      document.querySelector('[aria-label^="Pin The first"]').focus();
      await new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
      return `${restored}, then ${document.activeElement.ariaLabel}`;
    });
    assert.match(focused, /^Evict The first.*, then Pin The first/);
  });
});
