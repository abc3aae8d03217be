// Warnings of nodes, models and requests.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, afterEach, before, describe, it } from 'node:test';
import { accessible, answer, ask, baseURL, newPage, noSideScroll, outDir, start } from './harness.mjs';

describe('warnings', { skip: baseURL ? 'needs the stand-in' : false }, () => {
  let env;
  before(async () => {
    env = await start();
    env.fake.cluster();
  });
  after(() => env.close());
  afterEach(() => env.closePages());

  it('of every node are on the Cluster page, a shared one once', async () => {
    const [attic, cellar, garage] = env.fake.state.nodes;
    attic.problems = cellar.problems = ['the cluster is split'];
    garage.problems = ['--block differs'];
    cellar.warnings = [{ code: 'gpu_unused', message: 'the GPU is not used', remedy: 'run make backends' }];
    const page = await newPage(env, { hash: '#/cluster' });
    const diagnosis = page.getByRole('region', { name: 'Diagnosis' });
    await diagnosis.getByText('cellar: the GPU is not used. To fix it: run make backends.').waitFor();
    await diagnosis.getByText(/^\d+ more$/).click();
    await diagnosis.getByText('garage reports: --block differs.').waitFor();
    assert.equal(await diagnosis.getByText('the cluster is split').count(), 1);
    await page.screenshot({ path: join(outDir, 'ui-node-warnings.png') });
    await page.clean();
  });

  it('of a request are under its response', async () => {
    const page = await newPage(env);
    await page.route('**/v1/chat/completions', async (route) => {
      const response = await route.fetch();
      await route.fulfill({ response, headers: { ...response.headers(), 'x-tandem-warning': 'an image was dropped' } });
    });
    await ask(page, 'say hello');
    await answer(page).locator('.note.warn', { hasText: 'an image was dropped' }).waitFor();
    await accessible(page);
    await page.screenshot({ path: join(outDir, 'ui-chat-warning.png') });
  });

  it('of a request are on the Requests page, which can filter by them', async () => {
    const [, , finished] = env.fake.state.history.find(([, kind]) => kind === 'request_finished');
    finished.warning = '12 messages were dropped';
    const page = await newPage(env, { hash: '#/requests', options: { viewport: { width: 360, height: 740 } } });
    await page.getByText('Warning: 12 messages were dropped').waitFor();
    await page.getByLabel('Show').selectOption('With a warning');
    await page.getByText('1 of 4 requests').waitFor();
    await noSideScroll(page);
    await page.clean();
  });

  it('name the model that uses the generic tool-call format', async () => {
    const page = await newPage(env, { hash: '#/models' });
    const card = page.locator('.card.model', { hasText: 'generic tool-call format' });
    assert.equal(await card.getByRole('heading').innerText(), 'other-1b');
  });
});
