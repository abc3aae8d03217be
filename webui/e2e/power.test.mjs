// Sleeping, waking and paused nodes.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, afterEach, before, describe, it } from 'node:test';
import { accessible, baseURL, newPage, noSideScroll, outDir, start, tile } from './harness.mjs';

describe('power states', { skip: baseURL ? 'needs the stand-in' : false }, () => {
  let env;
  before(async () => (env = await start()));
  afterEach(() => env.closePages());
  after(() => env.close());

  it('a single node is paused and resumed', async () => {
    const page = await newPage(env, { hash: '#/cluster/machine/n1' });
    await page.getByRole('button', { name: 'Pause attic' }).click();
    await page.getByText('until resumed').waitFor();
    await page.getByRole('button', { name: 'Resume attic' }).click();
    await page.getByRole('button', { name: 'Pause attic' }).waitFor();
    assert.deepEqual(env.fake.state.asked, [true, false].map((on) => ['n1', '/admin/cluster/pause', { on }]));
    await page.clean();
  });

  for (const [width, colorScheme] of [[1280, 'light'], [360, 'dark']]) {
    it(`are shown without an alarm at ${width} px`, async () => {
      env.fake.cluster();
      const [attic, cellar, garage] = env.fake.state.nodes;
      Object.assign(attic, { state: 'paused', power: { detail: 'another program is using the GPU' } });
      Object.assign(cellar, { state: 'sleeping', power: { detail: 'asleep for 3.2 h', slept_seconds: 41 * 3600 } });
      Object.assign(garage, { state: 'waking', power: { detail: 'asleep for 12 min' } });
      const page = await newPage(env, { hash: '#/cluster', options: { viewport: { width, height: 1100 }, colorScheme } });
      const asked = [];
      page.on('request', (request) => request.url().includes('/admin/nodes/') && asked.push(request.url()));
      await page.locator('.tile', { hasText: /attic.*another program is using the GPU.*paused/ }).waitFor();
      await page.locator('.tile', { hasText: /cellar.*asleep for 3\.2 h/ }).waitFor();
      await page.locator('.tile', { hasText: /garage.*waking/ }).waitFor();
      assert.equal(await page.locator('.tile[data-state=unreachable]').count(), 0);
      assert.doesNotMatch(await page.getByRole('region', { name: 'Diagnosis' }).innerText(), /cellar|garage/);
      await noSideScroll(page);
      await accessible(page);
      await page.screenshot({ path: join(outDir, `power-${width}.png`) });
      await tile(page, 'cellar').click();
      await page.getByText('1 d 17 h').waitFor();
      assert.equal(await page.getByRole('main').getByRole('button').count(), 0);
      assert.deepEqual(asked, []);
      await page.clean();
    });
  }
});
