// Twelve nodes: topology, charts, pipeline stages, speculation and engine crashes.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, afterEach, before, describe, it } from 'node:test';
import { accessible, baseURL, follow, newPage, noSideScroll, outDir, start, tile, until } from './harness.mjs';

describe('twelve nodes', { skip: baseURL ? 'needs the stand-in' : false }, () => {
  let env;
  before(async () => {
    env = await start();
    env.fake.twelve();
  });
  after(() => env.close());
  afterEach(() => env.closePages());

  for (const [width, colorScheme] of [[1280, 'light'], [360, 'dark']]) {
    it(`are drawn and charted at ${width} px`, async () => {
      const page = await newPage(env, { hash: '#/cluster', options: { viewport: { width, height: 800 }, colorScheme } });
      const paths = (kind, count) => until(`${count} ${kind} paths`, async () => (await page.locator(`.lines .${kind}`).count()) === count);
      await tile(page, 'cellar').getByText('2× RTX 3090').waitFor();
      await tile(page, 'rack-1').getByText('layers 9–17').waitFor();
      await tile(page, 'laptop').getByText('unreachable').waitFor();
      await paths('link', 52);
      await paths('is-hop', 3);
      await paths('is-kv', 0); // the replayed ones are too old

      env.fake.state.running = 1;
      env.fake.tell('n3', 'request_placed', { id: 'r', decode: 'garage' });
      env.fake.tell('n3', 'kv_moved', { id: 'r', from: 'cellar', bytes: 2e9, seconds: 1.8, outcome: 'complete' });
      env.fake.tell('n1', 'request_placed', { id: 's', decode: 'office' });
      env.fake.tell('n9', 'kv_way_chosen', { id: 's', ways: [{ kind: 'remote', from: 'cellar' }] });
      await page.getByText('cellar → garage: 1.9 GiB of KV').waitFor();
      await page.getByText('cellar → office: sending KV').waitFor();
      await noSideScroll(page);
      await accessible(page);
      await page.screenshot({ path: join(outDir, `ui-twelve-${width}.png`) });

      await follow(page, 'Usage');
      await page.getByText('nas keeps no history.').waitFor();
      await page.getByText('Excludes requests received by nas (older version), laptop (unreachable).').waitFor();
      await page.locator('.chart', { hasText: /From the cache8\d %/ }).locator('svg').hover();
      await page.locator('.chart', { hasText: /First token.* at \d\d:\d\d/ }).waitFor();
      await page.getByText('Show as a table').click();
      assert.equal(await page.locator('.hour tbody tr:visible').count(), 12);

      await noSideScroll(page);
      await follow(page, 'Map');
      await tile(page, 'garage').click();
      await page.getByText('The engine of tandem-135m ran out of memory').waitFor();
      await page.getByRole('button', { name: 'Drain garage' }).waitFor();
      await noSideScroll(page);
      await accessible(page);
      assert.equal(await page.getByRole('region', { name: 'Links' }).getByRole('rowheader').count(), 10);
      await page.goto(`${env.url}/#/cluster/machine/n2`);
      await page.getByRole('heading', { name: 'cellar' }).waitFor();
      await page.getByText('How it runs').click();
      await page.getByText('75 % of guessed tokens were right').waitFor();
      await page.goto(`${env.url}/#/chat`);
      await until('all are beside the chat', async () => (await page.locator('.chat-machines .tile.brief').count()) === 12);
      await noSideScroll(page);
      await accessible(page);
      await page.screenshot({ path: join(outDir, `ui-twelve-chat-${width}.png`) });
      await page.clean();
    });
  }

  it('keep the machines in view when many links fail', async () => {
    const failing = env.fake.state.nodes.slice(0, 9).flatMap(({ links }) => links.slice(0, 3).map(({ kv }) => kv[0]));
    for (const transport of failing) transport.problem = 'no response';
    try {
      const page = await newPage(env, { hash: '#/cluster', options: { viewport: { width: 1280, height: 800 } } });
      const diagnosis = page.getByRole('region', { name: 'Diagnosis' });
      await until('all links are reported', async () => (await diagnosis.locator('li', { hasText: 'is failing' }).count()) === failing.length);
      assert.equal(await diagnosis.locator('li:visible').count(), 2);
      assert.match(await diagnosis.locator('li').first().innerText(), /laptop is unreachable/);
      assert.ok((await page.locator('.tile').first().boundingBox()).y < 800);
      await diagnosis.getByText(/^\d+ more$/).click();
      assert.equal(await diagnosis.locator('li:visible', { hasText: 'is failing' }).count(), failing.length);
      await accessible(page);
      await page.clean();
    } finally {
      for (const transport of failing) delete transport.problem;
    }
  });

  it('show stages of models and requests', async () => {
    const page = await newPage(env, { hash: '#/models' });
    const [pipeline] = env.fake.state.pipelines;
    await page.getByText('split across 4 machines').waitFor();
    await page.getByRole('button', { name: 'big-120b', exact: true }).click();
    pipeline.state = 'loading';
    Object.assign(pipeline.stages[1], { fetched_bytes: 5, fetch_bytes: 10 });
    await page.getByRole('progressbar', { name: 'Weights fetched by rack-1' }).waitFor();
    await accessible(page);
    await page.screenshot({ path: join(outDir, 'ui-stages-models.png') });

    await page.goto(`${env.url}/#/requests`);
    env.fake.tell('n1', 'request_placed', { id: 'p', model: 'big-120b', decode: 'attic', pipeline });
    env.fake.tell('n1', 'request_finished', { id: 'p', outcome: 'stop', seconds: 4, prefill_seconds: 1, decode_seconds: 3, draft_tokens: 50, draft_tokens_accepted: 40 });
    const card = page.locator('.request', { hasText: 'big-120b' });
    await card.getByRole('button', { name: /^Details/ }).click();
    await card.getByText('rack-3 layers 27–35').waitFor();
    await accessible(page);
    await page.screenshot({ path: join(outDir, 'ui-stages-requests.png') });
    await page.clean();
  });
});
