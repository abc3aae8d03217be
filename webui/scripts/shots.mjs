// Takes pictures of every page of a running cluster, on a desktop and a phone, light and dark, and
// puts each look on a contact sheet. It fails on a finding of axe, a page that is too wide, or an error.
// The page comes from dist, so a change needs no new binary. tools/e2e/screens.py starts clusters for it.
//
//   BASE_URL=http://127.0.0.1:9494 npm run shots
//
// PAGES selects pages ("chat,kv"), and OUT_DIR replaces e2e/out. TRAFFIC names a model to keep busy
// while the map is shown, also through the node at TRAFFIC_URL.

import assert from 'node:assert/strict';
import { mkdirSync, readFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';
import { builtFile } from '../e2e/fake-node.mjs';
import { accessible, ask, baseURL, lastParts, newPage, noSideScroll, start } from '../e2e/harness.mjs';

const out = resolve(process.env.OUT_DIR ?? fileURLToPath(new URL('../e2e/out', import.meta.url)));
const screens = { desktop: { width: 1366, height: 800 }, phone: { width: 390, height: 800 } };
const schemes = ['light', 'dark'];
const colourRules = ['color-contrast', 'link-in-text-block']; // the others cannot differ between schemes

const names = process.env.PAGES?.split(',') ?? Object.keys(lastParts);

assert.ok(baseURL, 'set BASE_URL to the address of a node');
const { node } = await (await fetch(`${baseURL}/admin/status`)).json();
const addresses = { machine: `cluster/machine/${node.id}`, join: 'cluster/join' };

async function open(page, name) {
  await page.setViewportSize(screens.desktop);
  await page.goto(`${baseURL}/#/${addresses[name] ?? name}`);
  await page.locator(lastParts[name]).first().waitFor();
  if (name === 'chat') {
    await ask(page, 'Name three rivers.');
    await page.locator('.story summary').click();
  }
  if (name === 'requests') await page.getByRole('button', { name: /^Details/ }).nth(1).click();
  await page.waitForTimeout(1000); // for the other machines' part
}

/** inAction sends two long answers and a long prompt, and photographs the map once it moves. */
async function inAction(page, model) {
  const controller = new AbortController();
  const send = async (url, sentences, tokens, signal) => {
    const messages = [{ role: 'user', content: `Report ${Date.now()}. ${'The one in front steers, and both give power. '.repeat(sentences)}` }];
    const body = JSON.stringify({ model, messages, max_tokens: tokens, ignore_eos: true, stream: true });
    const response = await fetch(`${url}/v1/chat/completions`, { method: 'POST', headers: { 'Content-Type': 'application/json' }, body, signal });
    assert.equal(response.status, 200, await response.text());
  };
  const long = Promise.allSettled([baseURL, process.env.TRAFFIC_URL ?? baseURL].map((url) => send(url, 1, 600, controller.signal)));
  await page.waitForTimeout(4000);
  const all = Promise.all([long, send(baseURL, 200, 60)]);
  await page.emulateMedia({ colorScheme: 'dark' });
  await page.waitForTimeout(4000);
  await page.screenshot({ path: join(out, 'map-dark.png'), clip: await page.locator('.map').boundingBox() });
  await take(page, 'cluster');
  controller.abort();
  await all;
}

async function take(page, name) {
  for (const [screen, viewport] of Object.entries(screens)) {
    await page.setViewportSize(viewport);
    await page.waitForTimeout(300);
    // The page scrolls inside its frame: a picture of all of it needs a window as high.
    const hidden = await page.locator('.page, .thread').evaluate((frame) => frame.scrollHeight - frame.clientHeight);
    await page.setViewportSize({ ...viewport, height: Math.min(viewport.height + hidden, 3000) });
    await noSideScroll(page);
    for (const colorScheme of schemes) {
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: join(out, `${name}-${screen}-${colorScheme}.png`) });
      await accessible(page, colorScheme === 'dark' ? colourRules : undefined);
    }
  }
}

async function contactSheet(browser, screen, scheme) {
  const [columns, height] = screen === 'phone' ? [7, 950] : [3, 440];
  const images = names.map((name) => `<img src="data:image/png;base64,${readFileSync(join(out, `${name}-${screen}-${scheme}.png`), 'base64')}">`);
  const page = await browser.newPage({ viewport: { width: 2000, height } });
  await page.setContent(`<style>body { display: grid; grid-template-columns: repeat(${columns}, 1fr); gap: 8px; background: gray } img { width: 100%; max-height: ${height}px; object-fit: cover; object-position: top }</style>${images.join('')}`);
  await page.screenshot({ path: join(out, `sheet-${screen}-${scheme}.png`), fullPage: true });
  await page.close();
}

mkdirSync(out, { recursive: true });
const env = await start();
try {
  const context = await env.browser.newContext({ reducedMotion: 'reduce' });
  await context.route(({ pathname }) => pathname === '/' || pathname.startsWith('/ui/assets/'), (route) => route.fulfill(builtFile(new URL(route.request().url()).pathname)));
  const page = await newPage(env, { context });
  for (const name of names) {
    console.log(name);
    await open(page, name);
    await (name === 'cluster' && process.env.TRAFFIC ? inAction(page, process.env.TRAFFIC) : take(page, name));
  }
  await page.clean();
  await context.close();
  for (const screen of Object.keys(screens)) for (const scheme of schemes) await contactSheet(env.browser, screen, scheme);
} finally {
  await env.close();
}
console.log(`pictures are in ${out}`);
