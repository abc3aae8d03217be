// PDFs in the chat. Chromium prints them, so they have real fonts and compressed streams.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, before, describe, it } from 'node:test';
import { accessible, ask, baseURL, idle, newPage, outDir, start } from './harness.mjs';

const attach = (page, name, buffer) => page.locator('[data-test=attach]').setInputFiles({ name, mimeType: 'application/pdf', buffer });

describe('a PDF', { skip: baseURL ? 'needs the stand-in node' : false }, () => {
  let env;
  before(async () => (env = await start()));
  after(() => env?.close());

  const printed = async (html) => {
    const page = await env.browser.newPage();
    await page.setContent(html);
    return page.pdf();
  };

  it('reaches the model as text, and its library loads only then', async () => {
    const pdf = await printed('<h1>Räder</h1><p>A rim, spokes<br>and a hub.</p><p style="break-before: page">It costs 12 €.</p>');
    const page = await newPage(env);
    await page.locator('.model-select select').waitFor();
    assert.deepEqual(await page.evaluate(() => performance.getEntriesByType('resource').filter(({ name }) => name.includes('/pdf'))), []);
    await attach(page, 'wheels.pdf', pdf);
    await page.getByRole('button', { name: 'Remove wheels.pdf' }).waitFor();
    await ask(page, 'say what is in it');
    await idle(page);
    const sent = env.fake.state.requests.at(-1).messages[0].content;
    assert.equal(sent, 'File wheels.pdf:\n```\n[Page 1]\nRäder\nA rim, spokes\nand a hub.\n\n[Page 2]\nIt costs 12 €.\n```\n\nsay what is in it');
    await page.clean();
  });

  it('is refused with the reason if it is a scan, damaged or too large', async () => {
    const page = await newPage(env);
    await page.locator('.model-select select').waitFor();
    for (const [name, buffer, says] of [
      ['damaged.pdf', Buffer.from('%PDF-1.7 and no more'), 'is damaged'],
      ['large.pdf', Buffer.alloc(33 << 20), 'is larger than 32 MiB'],
      ['scan.pdf', await printed('<svg><circle r="50" /></svg>'), 'has no readable text, so it may be a scan'],
    ]) {
      await attach(page, name, buffer);
      await page.getByRole('alert').filter({ hasText: `${name} ${says}` }).waitFor();
    }
    await page.screenshot({ path: join(outDir, 'pdf-scan.png') });
    await accessible(page);
    await page.clean();
  });
});
