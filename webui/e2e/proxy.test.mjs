// The web UI behind a reverse proxy that strips a sub-path and adds no header.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, request } from 'node:http';
import { after, before, describe, it } from 'node:test';
import { answerText, ask, idle, newPage, start } from './harness.mjs';

const prefix = '/tools/llm';

async function startProxy(target) {
  const server = createServer((incoming, outgoing) => {
    if (!incoming.url.startsWith(`${prefix}/`)) return void outgoing.writeHead(404).end();
    const upstream = request(target + incoming.url.slice(prefix.length), { method: incoming.method, headers: incoming.headers, agent: false });
    upstream.on('response', (response) => response.pipe(outgoing.writeHead(response.statusCode, response.headers)));
    upstream.on('error', () => outgoing.destroy());
    outgoing.on('close', () => upstream.destroy());
    incoming.pipe(upstream);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return server;
}

describe('under a sub-path', () => {
  let env;
  let proxy;
  before(async () => {
    env = await start();
    proxy = await startProxy(env.url);
  });
  after(async () => {
    await env.close();
    proxy.closeAllConnections();
    proxy.close();
  });

  for (const entry of ['', 'ui/']) {
    it(`chats, follows events and shows the proxy's address at ${prefix}/${entry}`, async () => {
      const url = `http://127.0.0.1:${proxy.address().port}${prefix}`;
      const page = await newPage({ browser: env.browser, url }, { hash: entry });
      await ask(page, 'say hello');
      await page.locator('.turn.assistant .story').first().waitFor();
      await idle(page);
      assert.notEqual(await answerText(page), '');
      await page.getByRole('link', { name: 'Cluster' }).click();
      await page.locator('.tile').first().waitFor();
      await page.getByRole('link', { name: 'Connect' }).click();
      await page.getByText(`${url}/v1/chat/completions`).first().waitFor();
      assert.equal(await page.locator('a[href$="licenses.md"]').evaluate((link) => link.href), `${url}/ui/licenses.md`);
      await page.clean(); // fails on any request outside url
      await env.closePages();
    });
  }
});
