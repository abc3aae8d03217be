// Images in the chat, also with a full browser storage.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, describe, it } from 'node:test';
import { accessible, answer, ask, baseURL, idle, newPage, outDir, start } from './harness.mjs';

/** attach gives the composer a generated image.png by 'pick', 'paste' or 'drop'. */
async function attach(page, ...methodAndSize) {
  const thumbnails = page.locator('.composer img');
  const count = await thumbnails.count();
  await page.getByLabel('Message', { exact: true }).evaluate(async (area, [method, width, height]) => {
    const canvas = new OffscreenCanvas(width, height);
    const noise = Uint8ClampedArray.from({ length: 4 * 300 * 300 }, () => 256 * Math.random());
    canvas.getContext('2d').putImageData(new ImageData(noise, 300), 0, 0);
    const data = new DataTransfer();
    data.items.add(new File([await canvas.convertToBlob()], 'image.png', { type: 'image/png' }));
    if (method === 'paste') area.dispatchEvent(new ClipboardEvent('paste', { clipboardData: data }));
    else if (method === 'drop') area.dispatchEvent(new DragEvent('drop', { dataTransfer: data, bubbles: true }));
    else Object.assign(document.querySelector('[data-test=attach]'), { files: data.files }).dispatchEvent(new Event('change'));
  }, methodAndSize);
  await thumbnails.nth(count).waitFor();
}

async function exchange(page, n) {
  await ask(page, 'say what this is');
  await answer(page, n).getByText('Hello there.').waitFor();
  await idle(page);
}

describe('images', { skip: baseURL ? 'needs the stand-in' : false }, () => {
  let env;
  before(async () => (env = await start()));
  after(() => env.close());
  afterEach(() => env.closePages());

  it('are picked, pasted and dropped, scaled once, and sent to vision models only', async () => {
    const page = await newPage(env);
    await attach(page, 'pick', 4096, 512);
    await attach(page, 'paste', 200, 100);
    await attach(page, 'drop', 100, 100);
    await ask(page, 'say what this is');
    await page.getByText('tandem-135m does not accept images').waitFor();
    await accessible(page);
    assert.equal(env.fake.state.requests.length, 0);
    await page.locator('.model-select select').selectOption('other-1b');
    await exchange(page, 0);
    await page.reload();
    await exchange(page, 1);
    assert.deepEqual(await page.locator('.turn.user img').evaluateAll((all) => all.map((image) => `${image.naturalWidth}x${image.naturalHeight}`)), ['2048x256', '200x100', '100x100']);
    const [first, second] = env.fake.state.requests.map(({ messages }) => messages[0].content);
    assert.deepEqual(first.map(({ type }) => type), ['image_url', 'image_url', 'image_url', 'text']);
    assert.deepEqual(second, first);
    await page.clean();
  });

  it('are not lost when the storage is full', async () => {
    // Chromium caches the available space, so the quota is set before the database opens.
    const context = await env.browser.newContext();
    const devtools = await context.newCDPSession(await context.newPage());
    await devtools.send('Storage.overrideQuotaForOrigin', { origin: env.url, quotaSize: 150_000 });
    const page = await newPage(env, { context });
    await page.locator('.model-select select').selectOption('other-1b');
    await exchange(page, 0);
    await attach(page, 'paste', 300, 300);
    await exchange(page, 1);
    const warning = page.getByRole('alert').filter({ hasText: 'storage is full' });
    const [download] = await Promise.all([page.waitForEvent('download'), warning.getByRole('button').click()]);
    const { messages } = JSON.parse(readFileSync(await download.path(), 'utf8')).chats[0];
    assert.equal(messages[2].files[0].image, await page.locator('.turn.user img').getAttribute('src'));
    assert.equal(messages[3].state, 'done');
    await accessible(page);
    await page.screenshot({ path: join(outDir, 'ui-storage-full.png') });

    await devtools.send('Storage.overrideQuotaForOrigin', { origin: env.url });
    await exchange(page, 2);
    await warning.waitFor({ state: 'detached' });
    await page.reload();
    await answer(page, 2).waitFor();
    assert.equal(await page.locator('.turn.user img').count(), 1);
    await page.clean();
  });
});
