// The other pages, phone width, colours, keyboard and accessibility.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, afterEach, before, describe, it } from 'node:test';
import { accessible, answer, ask, baseURL, follow, idle, lastParts, newPage, noSideScroll, outDir, start, tile, timed, until } from './harness.mjs';

const fakeOnly = { skip: baseURL ? 'needs the stand-in' : false };

let env;
before(async () => {
  env = await start();
  if (process.env.OUT_DIR) console.log(`screenshots in ${outDir}`);
});
after(async () => env.close());

/** No check reads the screenshots, so they are taken only if OUT_DIR is set. */
async function shot(page, name) {
  if (process.env.OUT_DIR) await page.screenshot({ path: join(outDir, `ui-${name}.png`) });
}

/** Waits for the parts of the current page that arrive last, and for the drawer to close. */
async function loaded(page, name) {
  await page.locator(lastParts[name]).first().waitFor();
  await page.waitForFunction(() => !document.getAnimations().some((animation) => animation instanceof CSSTransition));
}

/** Among more than three models, each starts as one row. */
const unfold = (page, name) => page.getByRole('button', { name, exact: true, expanded: false }).click();

/** The list of models moves up when the last download leaves the page, and a click at that moment is lost. */
const downloadsEnded = (page) => page.getByRole('region', { name: 'Downloads' }).waitFor({ state: 'detached' });

/** Asks by the button, since Enter starts a new line on a phone. */
async function send(page, question) {
  await page.locator('.model-select select').waitFor();
  await page.getByLabel('Message', { exact: true }).fill(question);
  await page.getByRole('button', { name: 'Send', exact: true }).click();
}

/** A chat with all that an answer can hold. */
async function richChat(page) {
  await ask(page, 'think about two and two');
  await idle(page);
  await ask(page, 'show me how a table and some Python look');
  await idle(page);
  await ask(page, 'fail please');
  await idle(page);
  await ask(page, 'show me once more');
  await idle(page);
}

const looks = [
  ['light', { colorScheme: 'light' }],
  ['dark', { colorScheme: 'dark' }],
  ['phone', { viewport: { width: 360, height: 740 }, hasTouch: true, isMobile: true, colorScheme: 'light' }],
  ['phone-dark', { viewport: { width: 360, height: 740 }, hasTouch: true, isMobile: true, colorScheme: 'dark' }],
];

for (const [look, options] of looks) {
  describe(look, () => {
    let page;
    before(async () => (page = await newPage(env, { options })));
    after(async () => page.context().close());
    const phone = look.startsWith('phone');

    it('new chat', async () => {
      await page.locator('.welcome').waitFor();
      await page.locator('.model-select select').waitFor();
      await shot(page, `${look}-new`);
      await noSideScroll(page);
      await accessible(page);
    });

    it('chat', async () => {
      if (phone) {
        await page.locator('.model-select select').waitFor();
        await page.getByLabel('Message', { exact: true }).fill('show me how a table and some Python look');
        await page.getByRole('button', { name: 'Send', exact: true }).click();
        await answer(page).waitFor();
        await idle(page);
      } else if (!baseURL) {
        await richChat(page);
      } else {
        await ask(page, 'Show a table and some Python.');
        await idle(page);
      }
      await page.waitForTimeout(300);
      await shot(page, `${look}-chat`);
      await page.locator('.thread').evaluate((thread) => (thread.scrollTop = 0));
      await page.waitForTimeout(200);
      await shot(page, `${look}-chat-top`);
      await noSideScroll(page);
      await accessible(page);
    });

    it('settings of the chat', async () => {
      await page.getByRole('button', { name: 'Chat settings' }).click();
      await page.getByLabel('System prompt').waitFor();
      await shot(page, `${look}-settings`);
      await noSideScroll(page);
      await accessible(page);
      await page.keyboard.press('Escape');
      assert.equal(await page.evaluate(() => document.activeElement?.getAttribute('aria-label')), 'Chat settings');
    });

    for (const name of ['Cluster', 'Requests', 'Models', 'Connect']) {
      it(name, async () => {
        if (phone) await page.getByRole('button', { name: 'Menu' }).click();
        if (phone && name === 'Cluster') {
          await page.waitForTimeout(300);
          await shot(page, `${look}-menu`);
          await accessible(page);
        }
        await page.getByRole('link', { name, exact: true }).click();
        await page.getByRole('heading', { name, level: 1 }).waitFor();
        if (name !== 'Requests') await loaded(page, name.toLowerCase());
        await shot(page, `${look}-${name.toLowerCase()}`);
        await noSideScroll(page);
        await accessible(page);
      });
    }

    it('has no fault', () => page.clean());
  });
}

describe('Chat', fakeOnly, () => {
  afterEach(async () => env.closePages());

  const lesson = [
    String.raw`The roots of \(ax^2 + bx + c\), for $a \ne 0$, cost $5 or $10:`,
    String.raw`$$x = \frac{-b \pm \sqrt{b^2 - 4ac}}{2a}$$`,
    String.raw`\[\sum_{k=1}^n \vec v_k = \begin{pmatrix} 1 & \alpha \\ 0 & f'(x) \end{pmatrix} + \int_0^\infty e^{-t}\,dt + \boxed{a + b + c + d}\]`,
    '1. Run:\n   ```sh\n   df -h "$HOME"\n   ```',
  ].join('\n');

  for (const [look, options] of [looks[0], looks[3]]) {
    it(`typesets TeX on demand, and copies code from a list: ${look}`, async () => {
      const page = await newPage(env, { options: { ...options, permissions: ['clipboard-read', 'clipboard-write'] } });
      await send(page, 'say hello');
      await answer(page).locator('.block').waitFor();
      assert.equal(await page.evaluate(() => performance.getEntriesByType('resource').some(({ name }) => name.includes('typeset'))), false);
      await idle(page);
      await page.goto(env.url); // a new chat, since Send ignores a click right after an answer
      await send(page, `echo ${lesson}`);
      await until('all are typeset', async () => (await answer(page).locator('math').count()) === 4);
      await idle(page);
      assert.equal(await page.locator('.bubble').last().textContent(), `echo ${lesson}`);
      await answer(page).getByRole('button', { name: 'Copy code' }).click();
      await until('it is copied', async () => (await page.evaluate(() => navigator.clipboard.readText())) === 'df -h "$HOME"');
      await shot(page, `formulas-${look}`);
      await noSideScroll(page);
      await accessible(page);
      await page.clean();
    });
  }

  it('makes no markup of a formula or a template', async () => {
    const page = await newPage(env);
    const refused = [
      ...String.raw`$\href{javascript:x}{y}$ $\includegraphics{/x.png}$ $\style{position:fixed}{x}$ $\class{banner}{x}$ $\def\a#1{\a{#1#1}}\a{x}$ $\frac{<b>$ $$\begin{alignat}{999999999}a\end{alignat}$$`.split(' '),
      '{% if x %}{{ "<img src=x>" }}{% endif %}',
    ];
    await send(page, String.raw`echo $\text{<img src=x>}$ $$x \tag{1}\label{main}$$ $\ref{main}$ ${refused.join(' ')}`);
    await answer(page).locator('mtext', { hasText: '<img' }).waitFor();
    await idle(page);
    const shown = await answer(page).locator('.md').textContent();
    for (const text of refused) assert.ok(shown.includes(text), `${text} is not in ${shown}`);
    assert.equal(await page.locator('.md :is(img, b, [href], [id], .banner), .bubble *').count(), 0);
    await page.clean();
  });

  it('folds a long paste, and keeps its answer after an edit', async () => {
    const page = await newPage(env);
    const paste = `say ${'A line of the page.\n'.repeat(200)}What is it about?`;
    await send(page, paste);
    await answer(page).getByText('Hello there.').waitFor();
    await idle(page);
    assert.equal(env.fake.state.requests.at(-1).messages[0].content, paste);
    assert.ok((await page.locator('.bubble', { hasText: 'What is it about?' }).boundingBox()).height < 250);
    await page.getByRole('button', { name: 'Edit question' }).click();
    await page.getByLabel('Change the question').fill('echo Another answer.');
    await page.keyboard.press('Enter');
    await answer(page).getByText('Another answer.').waitFor();
    await page.getByRole('button', { name: 'Previous response' }).click();
    await answer(page).getByText('Hello there.').waitFor();
    await page.getByRole('button', { name: 'Show all 4,021 characters' }).click();
    await until('all is shown', async () => (await page.locator('.bubble').textContent()).startsWith(paste));
    await page.clean();
  });
});

describe('Models', () => {
  afterEach(async () => env.closePages());

  it('are loaded, unloaded, pulled and deleted', fakeOnly, async () => {
    const page = await newPage(env, { hash: '#/models' });
    const card = (name) => page.locator('.card.model', { has: page.getByRole('heading', { name, exact: true }) });
    await card('tandem-135m').getByText('in memory', { exact: true }).waitFor();
    await card('other-1b').getByText('read from Ollama').waitFor();
    assert.equal(await card('other-1b').getByRole('button', { name: 'Delete other-1b' }).count(), 0);
    await card('other-1b').getByRole('button', { name: 'Load other-1b' }).click();
    await card('other-1b').getByRole('button', { name: 'Unload other-1b' }).click();
    await card('other-1b').getByText('on disk', { exact: true }).waitFor();

    const finishPull = env.fake.hold('pull');
    await page.getByLabel('Pull a model').fill('smollm2:135m');
    await page.keyboard.press('Enter');
    await until('progress', async () => Number(await page.getByRole('progressbar').getAttribute('value')) > 0);
    await shot(page, 'pull');
    // The download goes on while another page is looked at.
    await page.getByRole('link', { name: 'Connect', exact: true }).click();
    finishPull();
    await page.getByRole('link', { name: 'Models', exact: true }).click();
    await card('smollm2:135m').waitFor();
    await downloadsEnded(page);
    await unfold(page, 'smollm2:135m');
    await card('smollm2:135m').getByRole('button', { name: 'Delete smollm2:135m' }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click();
    await until('it is gone', async () => (await card('smollm2:135m').count()) === 0);

    await page.getByLabel('Pull a model').fill('missing:1b');
    await page.keyboard.press('Enter');
    await page.getByRole('alert').filter({ hasText: 'not in the registry' }).waitFor();
    const running = () => env.fake.state.nodes[0].getting.length > 0;
    for (const reload of [false, true]) {
      await page.getByLabel('Pull a model').fill('slow:1b');
      await page.keyboard.press('Enter');
      await until('it has begun', running);
      if (reload) await page.reload();
      await page.getByRole('button', { name: 'Cancel the download of slow:1b' }).click();
      await until('it was cancelled', async () => !running() && (await page.getByRole('progressbar').count()) === 0);
    }
    await page.clean();
  });
});

describe('Cluster', () => {
  afterEach(async () => env.closePages());

  it('shows what runs and what happens, also under its old address', async () => {
    const page = await newPage(env, { hash: '#/status' });
    await page.getByRole('heading', { name: 'Cluster', level: 1 }).waitFor();
    await page.locator('.tile').first().waitFor();
    await follow(page, 'Usage');
    await page.getByRole('region', { name: 'Contribution' }).getByText(/^(In|No requests in) the last/).waitFor();
    await follow(page, 'Events');
    await page.locator('.events li', { hasText: baseURL ? '' : 'Loaded' }).first().waitFor();
    await page.clean();
  });

  it('of one node says how the next one joins', fakeOnly, async () => {
    const page = await newPage(env, { hash: '#/cluster' });
    await page.getByRole('link', { name: 'Your next machine' }).click();
    const join = page.getByRole('main');
    await join.getByText('tandem --join 10.0.0.1:9495').waitFor();
    await join.getByLabel('Its code').fill('WRONG');
    await page.keyboard.press('Enter');
    await join.getByRole('alert').getByText('no machine waits').waitFor();
    await join.getByLabel('Its code').fill('RIGHT');
    await page.keyboard.press('Enter');
    await join.getByText('shed has joined').waitFor();
    // Without keys an invitation needs the cluster secret.
    const create = join.getByRole('button', { name: 'Create an invitation' });
    await create.click();
    await join.getByLabel('Cluster secret').fill('wrong');
    await create.click();
    await join.getByRole('alert').filter({ hasText: 'not the cluster secret' }).waitFor();
    await join.getByLabel('Cluster secret').fill('correct-horse-battery');
    await create.click();
    await join.getByRole('region', { name: 'shell line' }).getByText('10.0.0.1:9495').waitFor();
    await join.getByRole('button', { name: 'Copy the PowerShell line' }).waitFor();
    await join.getByText('Not on offer: macOS.').waitFor();
    assert.equal(await join.getByRole('alert').count(), 0);
    // Without keys the secret is not told, so the page names its file.
    await join.getByText('Join with the cluster secret instead').click();
    await join.getByRole('region', { name: 'join line' }).getByText('--join 10.0.0.1:9495').waitFor();
    await join.getByText('stores the secret in /var/lib/tandem/secret').waitFor();
    assert.equal(await join.getByRole('button', { name: 'Show the secret' }).count(), 0);
    await page.clean();
  });

  it('lets the first browser that opens the printed address add a machine', fakeOnly, async () => {
    const invite = async (context) => {
      const page = await newPage(env, { context, hash: '#owner=PRINTED' });
      assert.doesNotMatch(page.url(), /PRINTED/);
      await follow(page, 'Add a machine');
      await page.getByRole('button', { name: 'Create an invitation' }).click();
      return page;
    };
    const owner = await invite();
    await owner.getByRole('region', { name: 'shell line', exact: true }).waitFor();
    const secondTab = await invite(owner.context());
    await secondTab.getByRole('region', { name: 'shell line', exact: true }).waitFor();
    const other = await invite();
    await other.getByRole('main').getByText('This browser is not signed in').waitFor();
    await shot(other, 'join-signed-out');
    await accessible(other);
    await owner.clean();
  });
});

/** A cluster of three nodes, as long as the tests of a block run. */
function threeNodes() {
  before(() => env.fake?.cluster());
  after(() => env.fake?.alone());
  afterEach(async () => env.closePages());
}

describe('three nodes', { skip: fakeOnly.skip }, () => {
  threeNodes();

  // tools/e2e/screens.py has all four looks.
  for (const [look, options] of [looks[0], looks[3]]) {
    it(`are shown on every page: ${look}`, async () => {
      const page = await newPage(env, { options });
      for (const name of ['cluster', 'machine', 'join', 'usage', 'planner', 'events', 'requests', 'kv', 'models', 'memory', 'connect']) {
        await page.goto(`${env.url}/#/${{ machine: 'cluster/machine/n2', join: 'cluster/join' }[name] ?? name}`);
        await loaded(page, name);
        if (name === 'requests') await page.getByRole('button', { name: /^Details of the request/ }).last().click();
        await shot(page, `cluster-${look}-${name}`);
        await noSideScroll(page);
        await accessible(page);
      }
      await page.clean();
    });
  }

  for (const [look, options] of looks) {
    it(`work beside the chat, which says who reads and who is lost: ${look}`, async (t) => {
      const [read, takeOver, finish] = ['prompt', 'failover', 'response'].map((step) => env.fake.hold(step));
      t.after(() => {
        for (const release of [read, takeOver, finish]) release();
        env.fake.cluster();
      });
      const page = await newPage(env, { options });
      await tile(page, 'cellar').waitFor();
      await send(page, `lose ${'The one in front steers, and both give power. '.repeat(60)}\nWho steers?`);
      await answer(page).getByText('attic and cellar together').waitFor();
      env.fake.tell('n1', 'kv_way_chosen', { id: `chatcmpl-${env.fake.state.requests.length}`, ways: [{ kind: 'shared', from: 'cellar' }] });
      await tile(page, 'cellar').getByText('reading').waitFor();
      const { x, y, width, height } = await tile(page, 'garage').boundingBox();
      assert.ok(x + width <= page.viewportSize().width && y + height <= page.viewportSize().height, 'all machines are in view');
      await shot(page, `beside-${look}-reading`);
      read();
      env.fake.state.nodes[2].state = 'failed';
      await answer(page).getByText('garage became unreachable').waitFor();
      await tile(page, 'garage').getByText('unreachable').waitFor();
      await answer(page).getByText('Waiting for the answer to continue').waitFor();
      await shot(page, `beside-${look}-lost`);
      await noSideScroll(page);
      await accessible(page);
      takeOver();
      await page.locator('.waiting').waitFor({ state: 'detached' });
      finish();
      await idle(page);
      await page.getByRole('button', { name: 'Show the machines' }).click();
      await page.reload();
      await page.getByRole('button', { name: 'Show the machines', pressed: false }).waitFor();
      assert.equal(await page.locator('.chat-machines').count(), 0);
      await page.clean();
    });
  }

  it('have the network of each pair named on the map, unless both are older', async (t) => {
    t.after(() => env.fake.cluster());
    const link = (id, network) => ({ id, network, transport: 'quic', rtt_ms: 0.4, kv: [{ transport: 'tcp', used: true, goodput: 117e6 }] });
    const [attic, cellar, garage] = env.fake.state.nodes;
    attic.links = [link('n2', '10.0.0.0/24 on eth1'), link('n3')];
    cellar.links = [link('n1', '10.0.0.0/24 on enp5s0'), link('n3')];
    garage.links = [link('n1', '192.168.1.0/24 on wlan0'), link('n2')];
    for (const [look, options] of [looks[0], looks[3]]) {
      const page = await newPage(env, { options, hash: '#/cluster' });
      if (look === 'light') await page.locator('.line-label', { hasText: '192.168.1.0/24 on wlan0' }).waitFor();
      await page.getByText('Network of each pair').click();
      for (const row of [/attic and cellar.*eth1 \(attic\), .*enp5s0 \(cellar\).*936 Mbit/, /attic and garage.*wlan0 \(garage\)/, /cellar and garage.*not reported/]) await page.locator('.networks tr', { hasText: row }).waitFor();
      await shot(page, `networks-${look}`);
      await noSideScroll(page);
      await accessible(page);
      await tile(page, 'cellar').click();
      await page.getByRole('region', { name: 'Links' }).getByText('10.0.0.0/24 on enp5s0').waitFor();
      await page.clean();
    }
  });

  it('have their aliases created, edited and removed', async () => {
    const page = await newPage(env, { hash: '#/models' });
    const aliases = page.getByRole('region', { name: 'Aliases' });
    const dialog = page.getByRole('dialog');
    // The other machines' models push the button down when they arrive, and a click at that moment is lost.
    await page.getByText('in memory on 2 of 3 machines').waitFor();
    await aliases.getByRole('button', { name: 'New alias' }).click();
    await dialog.getByLabel('Name').fill('tandem-135m');
    await dialog.getByLabel('Preferred model').selectOption('other-1b');
    await dialog.getByLabel('Fallback 1').selectOption('tandem-135m');
    await dialog.getByRole('button', { name: 'Save' }).click();
    await dialog.getByText('name: tandem-135m is a model').waitFor();
    await accessible(page);
    await dialog.getByLabel('Name').fill('coder');
    await dialog.getByRole('button', { name: 'Save' }).click();
    await aliases.getByText('other-1b, then tandem-135m').waitFor();
    await aliases.getByRole('button', { name: 'Edit the alias coder' }).click();
    await dialog.getByLabel('Fallback 1').selectOption('');
    await dialog.getByLabel('seconds').fill('20');
    await dialog.getByRole('button', { name: 'Save' }).click();
    await dialog.waitFor({ state: 'detached' }); // its options have the same text
    await aliases.getByText('other-1b', { exact: true }).waitFor();
    assert.deepEqual(env.fake.state.aliases, [{ name: 'coder', models: ['other-1b'], wait_seconds: 20 }]);
    await aliases.getByRole('button', { name: 'Remove the alias coder' }).click();
    await dialog.getByRole('button', { name: 'Remove' }).click();
    await aliases.getByText('A stable name for a model').waitFor();
    page.faults.length = 0; // the browser has reported the refusal
    await page.clean();
  });

  it('open on the map, which shows what moves', async () => {
    const page = await newPage(env, { hash: '#/cluster' });
    await tile(page, 'cellar').getByText('tandem-135m').waitFor();
    assert.match(await tile(page, 'cellar').innerText(), /planner\s+prefill\s+CPU\s+210 MiB of 11 GiB/);
    const { y, height } = await page.locator('.map').boundingBox();
    assert.ok(y + height <= 800, 'the map is on the first screen');
    assert.equal(await page.getByRole('navigation', { name: 'Pages' }).getByRole('link').count(), 5);
    env.fake.state.running = 1;
    env.fake.tell('n1', 'request_placed', { id: 'both', decode: 'garage' });
    env.fake.tell('n3', 'kv_way_chosen', { id: 'both', ways: [{ kind: 'shared', from: 'cellar' }] });
    await page.locator('.line-label', { hasText: 'reading together' }).waitFor();
    assert.match(await page.getByRole('list', { name: 'Moving now' }).textContent(), /cellar → garage: reading together attic → garage: request/);
    env.fake.state.running = 0;
    await page.clean();
  });

  it('each have a page with gain, disk and log, and count every cache hit', async () => {
    const page = await newPage(env, { hash: '#/cluster' });
    await tile(page, 'cellar').click();
    await page.getByText('Without cellar you would have waited 14 min longer in the last week.').waitFor();
    await page.getByText(/^5\.0 GiB of models, .* 200 GiB free/).waitFor();
    await page.getByText('Log of cellar').click();
    await page.getByText('03:04:05 WARN "the disk of cellar is full"').waitFor();
    await page.goto(`${env.url}/#/usage`);
    const shown = page.getByRole('region', { name: 'Contribution' });
    assert.match(await shown.getByRole('row', { name: /cellar/ }).innerText(), /50\s%\s+100\s+50,000\s+15\.0 tokens\/s\s+400 ms/);
    assert.match(await shown.getByRole('row', { name: /garage/ }).innerText(), /2 h 0 min/);
    assert.equal(await shown.locator('.note code').textContent(), 'tandem pull --all tandem-135m');
    assert.equal(await shown.locator('.note.good').count(), 2, 'garage has no verdict yet');
    await page.getByRole('button', { name: 'Month' }).click();
    await shown.getByText('In the last month, attic').waitFor();
    await shown.getByRole('button', { name: 'Key' }).click();
    assert.deepEqual(await shown.getByRole('rowheader').allInnerTexts(), ['laptop', 'no key']);
    await page.goto(`${env.url}/#/kv`);
    await page.locator('.figure', { hasText: '7 days60,000' }).waitFor();
    await page.clean();
  });

  it('are drained, given a role, and told apart when they are lost, by keyboard', async () => {
    const page = await newPage(env, { hash: '#/cluster' });
    await page.getByText('KV transfers from attic to garage run at less than half').waitFor();
    await page.locator('.line-label', { hasText: 'slow: 2.3 Gbit/s' }).waitFor();
    await tile(page, 'cellar').press('Enter');
    const cellar = page.getByRole('main');
    assert.match(await cellar.getByRole('row', { name: /^attic/ }).innerText(), /936 Mbit\/s over TCP.*\s0\.4 ms over QUIC/);

    await cellar.getByRole('button', { name: 'Drain cellar' }).focus();
    await page.keyboard.press('Enter');
    await page.getByRole('dialog').getByText('cellar finishes its running requests').waitFor();
    await page.keyboard.press('Tab'); // from Cancel, which has the focus
    await page.keyboard.press('Enter');
    await cellar.getByText('draining', { exact: true }).waitFor();
    await cellar.getByRole('button', { name: 'Resume cellar' }).click();
    await cellar.getByText('ready', { exact: true }).waitFor();
    // Going through the list by keyboard gives no role yet.
    await cellar.getByLabel('Role of cellar').selectOption('hybrid');
    await cellar.getByLabel('Role of cellar').selectOption('decode');
    await cellar.getByRole('button', { name: 'Set role for cellar' }).click();
    await cellar.getByText('decode: writes answers').waitFor();
    assert.deepEqual(env.fake.state.asked.filter(([, path]) => /drain|role/.test(path)), [
      ['n2', '/admin/cluster/drain', { on: true }],
      ['n2', '/admin/cluster/drain', { on: false }],
      ['n2', '/admin/cluster/role', { role: 'decode' }],
    ]);

    // A node that is lost is said to be, and so is a lost quorum.
    const garage = env.fake.state.nodes[2];
    garage.state = 'failed';
    Object.assign(env.fake.state.cluster, { quorum: false, reason: 'no quorum: 1 of 3 voters, missing cellar and garage' });
    await follow(page, 'Back to Cluster');
    const lost = tile(page, 'garage');
    await lost.getByText('unreachable', { exact: true }).waitFor();
    await page.getByText('garage is unreachable').waitFor();
    await page.getByText('1 of 3 voters, missing cellar and garage').waitFor();
    await accessible(page);
    await shot(page, 'cluster-lost');
    await lost.click();
    await page.getByRole('button', { name: 'Remove garage' }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Remove' }).click();
    await page.getByText('This machine is not in the cluster').waitFor();
    await follow(page, 'Back to Cluster');
    assert.deepEqual(env.fake.state.asked.filter(([, path]) => path.endsWith('remove')).map(([node]) => node).sort(), ['n1', 'n2']);
    env.fake.cluster();
    await lost.getByText('idle', { exact: true }).waitFor();

    // One that tells nothing is silent; it need not be lost.
    env.fake.state.nodes[1].mute = true;
    await timed('noticing a silent peer', 20_000, page.getByText('cellar has stopped reporting').waitFor());
    env.fake.state.nodes[1].mute = false;
    await page.getByText('cellar has stopped reporting').waitFor({ state: 'detached' });
    await page.clean();
  });

  it('tell of requests where their time went and what other ways would have cost', async () => {
    const page = await newPage(env, { hash: '#/requests' });
    const card = (text) => page.locator('.request', { hasText: text });
    const split = card('cellar read the prompt and sent 52 MiB');
    await split.waitFor();
    await until('all of history', async () => (await page.locator('.request').count()) === 4);
    assert.deepEqual(await split.locator('.lane').allTextContents(), ['atticreceiving 52 MiB from cellarwriting 90 tokens', 'cellarreading 2,368 tokens']);
    const [receiving, writing] = await Promise.all(['kv', 'writing'].map((kind) => split.locator(`.step.is-${kind}`).boundingBox()));
    assert.ok(Math.abs(receiving.x + receiving.width - writing.x) < 1 && Math.abs(receiving.width - writing.width) < 1, 'each takes half of the time');
    assert.match(await split.innerText(), /first token 2\.40 s · 45\.6 tokens\/s/);
    await split.getByRole('button', { name: /^Details/ }).press('Enter');
    assert.match(await split.innerText(), /attic was free\.[^]*attic \(chosen\)\s+2\.20 s[^]*garage\s+it has not this model/);
    await card('attic took over').locator('.step.is-failed').waitFor();
    // A machine of an older release tells no story.
    await card('Completed on cellar').getByRole('button').click();
    await page.getByText('cellar is faster by 0.3 s').waitFor();

    await page.getByLabel('Find').fill('cellar is faster');
    await until('one is found', async () => (await page.locator('.request').count()) === 1);
    await page.getByText('1 of 4 requests').waitFor();
    await page.getByLabel('Find').fill('');
    await page.getByLabel('Show').selectOption('rejected');
    await card('Rejected on attic').waitFor();
    assert.equal(await page.locator('.request').count(), 1);
    await page.getByLabel('Show').selectOption('');

    // Live: one that begins is shown as running, and then with its end; unless the list is held.
    env.fake.tell('n2', 'request_placed', { id: 'live-1', model: 'live-1', prompt_tokens: 10, choices: 1, decode: 'cellar', prefill: 'local', reason: 'live' });
    await card('live-1').getByText('running').waitFor();
    env.fake.tell('n2', 'request_finished', { id: 'live-1', endpoint: 'chat', model: 'tandem-135m', outcome: 'stop', status: 200, prompt_tokens: 10, cached_tokens: 0, completion_tokens: 5, ttft_seconds: 0.1, seconds: 0.5, queue_seconds: 0, prefill_seconds: 0.1, decode_seconds: 0.4 });
    await card('live-1').getByText('completed').waitFor();
    await page.getByRole('button', { name: 'Pause updates' }).click();
    env.fake.tell('n2', 'request_placed', { id: 'live-2', model: 'live-2', prompt_tokens: 10, choices: 1, decode: 'cellar', prefill: 'local', reason: 'held back' });
    await page.waitForTimeout(700);
    assert.equal(await card('live-2').count(), 0);
    await page.getByRole('button', { name: 'Resume updates' }).click();
    await card('live-2').waitFor();

    // What a lost node had under way does not run on.
    env.fake.tell('n3', 'request_placed', { id: 'live-3', model: 'live-3', prompt_tokens: 10, choices: 1, decode: 'garage', prefill: 'local', reason: 'doomed' });
    env.fake.state.nodes[2].state = 'failed';
    await card('live-3').getByText('did not report how').waitFor();
    env.fake.cluster();
    await page.clean();
  });

  it('flood the list of requests without filling the browser', async () => {
    const page = await newPage(env, { hash: '#/requests' });
    await page.locator('.request').first().waitFor();
    env.fake.state.running = 1500; // the node has them under way
    for (let i = 0; i < 1500; i++) env.fake.tell('n1', 'request_placed', { id: `flood-${i}`, model: `flood ${i}`, prompt_tokens: 10, choices: 1, decode: 'attic', prefill: 'local', reason: `flood ${i}` });
    await page.locator('.request', { hasText: 'flood 1499' }).waitFor();
    await page.getByText('400 requests, 399 running').or(page.getByText('400 requests, 400 running')).waitFor();
    assert.equal(await page.locator('.request').count(), 20);
    await page.getByRole('button', { name: 'Show more' }).click();
    assert.equal(await page.locator('.request').count(), 40);
    const long = await page.evaluate(() => Math.max(0, ...window.seen.longTasks));
    env.fake.state.running = 0;
    await page.getByText('did not report how').first().waitFor();
    console.log(`longest task while 1,500 requests came at once: ${Math.round(long)} ms`);
    await page.clean();
  });

  it('hold KV that is pinned, evicted and copied', async () => {
    const page = await newPage(env, { hash: '#/kv' });
    const card = page.locator('.kv-prefix', { hasText: 'You are a careful assistant' });
    await card.locator('summary').click();
    await card.getByRole('button', { name: 'Pin You are a careful assistant of a small workshop… on cellar' }).click();
    await card.getByRole('button', { name: /^Unpin .* on cellar$/ }).waitFor();
    await card.getByLabel(/^Machine to copy/).selectOption({ label: 'garage' });
    await card.getByRole('button', { name: /^Copy .* to garage$/ }).click();
    await page.getByRole('alert').filter({ hasText: '12 blocks copied to garage.' }).waitFor();
    await card.getByRole('button', { name: /^Evict .* on garage$/ }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Evict' }).click();
    await until('it is gone there', async () => (await card.getByRole('button', { name: /^Evict .* on garage$/ }).count()) === 0);
    assert.equal(await card.getByRole('button', { name: /^Evict .* on cellar$/ }).count(), 1);
    assert.ok(env.fake.state.asked.some(([node, path, body]) => node === 'n3' && path === '/admin/kv/fetch' && body.from === 'n1'));
    await page.clean();
  });

  it('show their memory, pin models, and mark those that are away or in conflict', async (t) => {
    const { state } = env.fake;
    state.asked = [];
    t.after(() => {
      env.fake.alone();
      env.fake.cluster();
    });
    const page = await newPage(env, { hash: '#/models' });
    const card = (kind, name) => page.locator(`.card.${kind}`, { has: page.getByRole('heading', { name, exact: true }) });
    await follow(page, 'Cluster');
    await page.locator('summary', { hasText: 'Memory' }).click();
    await card('memory', 'cellar').getByText('RAM: 210 MiB of 11 GiB').waitFor();
    await card('memory', 'cellar').getByText('Recent loads and evictions').click();
    await card('memory', 'cellar').getByText('Unloaded embed-small (embeddings): its memory is needed for tandem-135m').waitFor();

    await follow(page, 'Models');
    const model = card('model', 'tandem-135m');
    await model.getByRole('button', { name: 'Pin tandem-135m' }).click();
    await model.getByLabel('Keep it loaded on').selectOption('these machines:');
    await model.getByLabel('cellar', { exact: true }).check();
    await accessible(page);
    await model.getByRole('button', { name: 'Pin', exact: true }).click();
    await model.getByText('Pinned to cellar').waitFor();
    await page.keyboard.press('Enter'); // the focus is on Unpin
    await model.getByRole('button', { name: 'Pin tandem-135m', exact: true }).click();
    await model.getByLabel('Keep it loaded on').selectOption('any 2 machines');
    state.cluster.quorum = false;
    await model.getByRole('button', { name: 'Pin', exact: true }).click();
    await model.getByRole('alert').getByText('read-only').waitFor();
    assert.deepEqual(state.asked.map(([, , body]) => body), [{ model: 'tandem-135m', nodes: ['n2'] }, { model: 'tandem-135m' }, { model: 'tandem-135m', replicas: 2 }]);

    state.away = [{ model: 'coder', node: 'nas' }];
    state.conflicts = [{ model: 'other-1b', message: 'model other-1b is a different file on attic and cellar' }];
    await card('model', 'coder').getByText('nas is unreachable').waitFor();
    await card('model', 'other-1b').getByText('is a different file').waitFor();
    await accessible(page);
    await page.clean();
  });

  it('get models, and copy them', async () => {
    const page = await newPage(env, { hash: '#/models' });
    const card = (name) => page.locator('.card.model', { has: page.getByRole('heading', { name, exact: true }) });
    await card('tandem-135m').getByText('in memory on 2 of 3 machines').waitFor();
    await card('other-1b').getByText('more than the 11 GiB memory budget').first().waitFor();
    const finishFirstPull = env.fake.hold('pull');
    await card('tandem-135m').getByRole('button', { name: 'Copy tandem-135m to garage' }).click();
    await page.getByRole('progressbar', { name: 'Download of tandem-135m on garage' }).waitFor();
    finishFirstPull();
    await downloadsEnded(page);
    await card('tandem-135m').getByRole('button', { name: 'Load tandem-135m on garage' }).click();
    await card('tandem-135m').getByText('in memory on 3 of 3 machines').waitFor();

    await page.getByLabel('Pull a model').fill('smollm2:135m');
    await page.getByLabel('attic', { exact: true }).uncheck();
    const finishPull = env.fake.hold('pull');
    const finishCopy = env.fake.hold('copy');
    await page.getByRole('button', { name: 'Pull', exact: true }).click();
    // The first one downloads it and gives it to the other.
    await page.getByRole('progressbar', { name: 'Download of smollm2:135m on cellar, garage' }).waitFor();
    finishPull();
    await page.getByText(/smollm2:135m on garage: copying from cellar · [\d.]+ MiB of 137 MiB/).waitFor();
    finishCopy();
    await downloadsEnded(page);
    await unfold(page, 'smollm2:135m');
    await card('smollm2:135m').getByRole('button', { name: 'Delete smollm2:135m on garage' }).waitFor();
    await card('smollm2:135m').getByRole('button', { name: 'Delete smollm2:135m on cellar' }).click();
    await page.getByRole('dialog').getByText('removed from cellar').waitFor();
    await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click();
    await card('smollm2:135m').getByRole('button', { name: 'Copy smollm2:135m to cellar' }).waitFor();

    // Somebody else has a node get one.
    env.fake.state.nodes[2].getting = [{ name: 'elsewhere:1b', status: 'pulling', total: 100e6, completed: 20e6 }];
    await page.getByText('elsewhere:1b on garage: pulling · 19 MiB of 95 MiB').waitFor();
    await page.clean();
  });
});

describe('Calculator', () => {
  afterEach(async () => env.closePages());

  it('works out what a model takes, and says what is wrong with a question', fakeOnly, async () => {
    const page = await newPage(env, { hash: '#/calc' });
    const takes = page.getByRole('region', { name: 'Memory requirements' });
    await takes.getByText('it fits on one box').waitFor();
    await page.getByRole('combobox', { name: 'Model' }).selectOption('other-1b');
    await page.getByText('Change the assumptions').click();
    await page.getByLabel('Context').fill('8192');
    await page.keyboard.press('Enter');
    await takes.getByRole('heading', { name: 'other-1b' }).waitFor();
    await takes.getByText('KV of 8,192 tokens').waitFor();
    await page.getByRole('region', { name: 'Split across machines' }).getByText('not possible').waitFor();
    await accessible(page);
    await noSideScroll(page);
    await shot(page, 'calc');
    const name = await page.getByRole('cell', { name: 'not possible' }).first().evaluate((cell) => cell.dataset.label);
    assert.match(name, /^By experts$/); // what a phone shows in place of the head
    await page.getByLabel('Context').fill('many');
    await page.keyboard.press('Enter');
    await page.getByRole('alert').getByText('must be a whole number').waitFor();
  });
});

describe('Planner', () => {
  threeNodes();

  it('shows the roles, the speeds, and the forecast once there are requests', fakeOnly, async () => {
    const forecast = { requests_per_second: 0, ttft_ms: 420 };
    env.fake.state.planner = { reasons: ['cellar reads eight times as fast as attic'], forecast, history: [{ time: new Date().toISOString(), reason: 'attic became decode' }] };
    const page = await newPage(env, { hash: '#/planner' });
    const roles = page.getByRole('region', { name: 'Roles' });
    await roles.getByText('cellar is the planner').waitFor();
    assert.deepEqual(await page.locator('.tile .badge').allTextContents(), ['hybrid', 'prefill', 'hybrid']);
    await page.getByRole('row', { name: 'cellar 1,250 tokens/s 29.4 tokens/s' }).waitFor();
    await roles.getByText('Why these roles').click();
    await roles.getByText('attic became decode').waitFor();
    forecast.requests_per_second = 0.4;
    await roles.getByText('420 ms').waitFor();
    await accessible(page);
    await page.clean();
  });

  it('changes settings of the cluster, and says what is allowed', fakeOnly, async () => {
    const page = await newPage(env, { hash: '#/planner' });
    const ttft = page.getByLabel('First token: target in ms', { exact: true });
    await ttft.fill('soon');
    await page.keyboard.press('Enter');
    await page.getByRole('alert').filter({ hasText: 'a whole number from 1 to 3600000' }).waitFor();
    await ttft.fill('800');
    await page.keyboard.press('Enter');
    await until('it is set', () => env.fake.state.settings[0].value === '800');
    await page.getByLabel('Assign roles', { exact: true }).selectOption('off');
    await page.getByRole('button', { name: 'Save Assign roles' }).click();
    await until('it is off', () => env.fake.state.settings[1].value === 'off');
    await page.clean();
  });
});

describe('weight', () => {
  afterEach(async () => env.closePages());

  it('of the page, and how soon it can be used', async () => {
    for (const hash of ['', '#/cluster', '#/requests']) {
      const page = await newPage(env, { hash });
      await (hash === '' ? page.locator('.model-select select') : page.locator('.page h1')).waitFor();
      const { sizes, ready } = await page.evaluate(() => ({
        sizes: performance.getEntriesByType('resource').filter(({ name }) => name.includes('/ui/assets/')).map(({ name, encodedBodySize, decodedBodySize }) => [name.split('/').at(-1), encodedBodySize, decodedBodySize]),
        ready: Math.round(performance.now()),
      }));
      const sum = (i) => sizes.reduce((total, size) => total + size[i], 0);
      console.log(`${hash || '#/chat'}: ${sizes.length} files, ${(sum(1) / 1000).toFixed(1)} kB as sent, ${(sum(2) / 1000).toFixed(1)} kB unpacked; usable after ${ready} ms`);
      assert.ok(sizes.filter(([name]) => name.endsWith('.js')).reduce((total, size) => total + size[2], 0) < 260_000);
      if (hash === '') assert.ok(sum(2) < 200_000, 'the first load is under 200 kB even without compression');
      await page.context().close();
    }
  });
});

describe('KV', () => {
  afterEach(async () => env.closePages());

  it('shows what is kept, pins it and evicts it', fakeOnly, async () => {
    const page = await newPage(env, { hash: '#/kv' });
    const card = (name) => page.locator('.kv-prefix', { hasText: name });
    for (const name of ['You are a careful assistant', 'How do I true a wheel']) await card(name).locator('summary').click();
    await card('You are a careful assistant').getByText('used 41 times').waitFor();
    assert.match(await card('You are a careful assistant').innerText(), /768 tokens[^]*17 MiB in memory · 17 MiB on disk/);
    assert.match(await card('How do I true a wheel').innerText(), /18 of 30 blocks/);
    await page.getByText('are not cached: its state after a prefix').waitFor();
    await page.getByText('And 3 less recently used').waitFor();
    await page.getByRole('cell', { name: '42 MiB of 1.0 GiB' }).waitFor();

    // By keyboard alone: what is pinned stays, what is not goes.
    const evict = card('You are a careful assistant').getByRole('button', { name: /^Evict/ });
    await evict.focus();
    await page.keyboard.press('Enter');
    await page.getByRole('dialog').getByText('2 prefixes extending it').waitFor();
    await page.keyboard.press('Escape');
    await until('the dialog is gone', async () => (await page.getByRole('dialog').count()) === 0);
    assert.equal(await page.evaluate(() => document.activeElement?.getAttribute('aria-label')?.slice(0, 9)), 'Evict You');
    await page.keyboard.press('Enter');
    await page.getByRole('dialog').waitFor();
    await page.evaluate(() => {
      document.querySelector('dialog').close();
      document.activeElement.click(); // sooner than the page hears of that
    });
    await page.getByRole('dialog').getByRole('button', { name: 'Evict' }).click();
    await page.getByRole('alert').filter({ hasText: '12 stay, because they are pinned' }).waitFor();

    await card('You are a careful assistant').getByRole('button', { name: /^Unpin/ }).focus();
    await page.keyboard.press('Space');
    await card('You are a careful assistant').getByRole('button', { name: /^Pin/ }).waitFor();
    await evict.click();
    await page.getByRole('dialog').getByRole('button', { name: 'Evict' }).click();
    await until('it is gone', async () => (await card('You are a careful assistant').count()) === 0);

    // It follows what happens elsewhere, and says when something went wrong.
    await card('The first 256 tokens').waitFor();
    const elsewhere = env.fake.state.kv.pop();
    await until('the list is read again', async () => (await card('The first 256 tokens').count()) === 0);
    const { told } = env.fake.state;
    await until('the page heard that it is gone', async () => env.fake.state.told > told);
    env.fake.state.kv.push(elsewhere);
    await card('The first 256 tokens').waitFor();
    await page.route('**/admin/kv/pin', (route) => route.fulfill({ status: 404, contentType: 'application/json', body: '{"error":{"message":"no such block is held"}}' }));
    await card('The first 256 tokens').locator('summary').click();
    await card('The first 256 tokens').getByRole('button', { name: /^Pin/ }).click();
    await page.getByRole('alert').filter({ hasText: 'no such block is held' }).waitFor();
    await page.clean();
  });

  it('says why nothing is kept', fakeOnly, async () => {
    const page = await newPage(env);
    await page.route('**/admin/kv', (route) => route.fulfill({ contentType: 'application/json', body: '{"enabled":false,"reason":"--kv-ram is 0","models":[]}' }));
    await page.goto(`${env.url}/#/kv`);
    await page.getByText('Prefix cache disabled on this machine: --kv-ram is 0').waitFor();
    await page.clean();
  });
});

describe('the shell', () => {
  afterEach(async () => env.closePages());

  it('keeps a choice of colours', async () => {
    const page = await newPage(env, { options: { colorScheme: 'dark' } });
    await page.getByRole('button', { name: 'System theme' }).click();
    const background = () => page.evaluate(() => getComputedStyle(document.documentElement).backgroundColor);
    const light = await background();
    await page.reload();
    await page.getByRole('button', { name: 'Light theme' }).waitFor();
    assert.equal(await background(), light);
    await page.getByRole('button', { name: 'Light theme' }).click();
    assert.notEqual(await background(), light);
    await page.clean();
  });

  it('is used by keyboard', async () => {
    const page = await newPage(env);
    await page.locator('.model-select select').waitFor();
    assert.equal(await page.evaluate(() => document.activeElement?.getAttribute('aria-label')), 'Message');
    for (let i = 0; i < 40 && !(await page.evaluate(() => document.activeElement?.textContent === 'Skip to content')); i++) await page.keyboard.press('Shift+Tab');
    await page.keyboard.press('Enter');
    assert.equal(await page.evaluate(() => document.activeElement?.id), 'main');
    await page.clean();
  });

  it('says when the node does not answer, and goes on by itself', fakeOnly, async () => {
    const page = await newPage(env, { hash: '#/cluster' });
    await page.locator('.tile').waitFor();
    await env.fake.down();
    await page.locator('.banner').waitFor();
    await env.fake.up();
    await timed('reconnecting', 15_000, until('it answers again', async () => (await page.locator('.banner').count()) === 0));
  });

  it('says when nothing comes back from the node at all', fakeOnly, async () => {
    const page = await newPage(env, { hash: '#/cluster' });
    await page.locator('.tile').waitFor();
    await page.route('**/*', () => {}); // no call is answered, and none refused
    await env.fake.down();
    await env.fake.up();
    await timed('noticing a silent node', 30_000, page.locator('.banner').waitFor());
    await page.unrouteAll({ behavior: 'ignoreErrors' });
    await timed('reconnecting', 15_000, until('it answers again', async () => (await page.locator('.banner').count()) === 0));
  });

  it('serves the page at both of its addresses', async () => {
    const page = await newPage(env);
    await page.goto(`${env.url}/ui/#/connect`);
    await page.getByRole('heading', { name: 'Connect', level: 1 }).waitFor();
    await page.clean();
  });

  it('does not flinch at a strange address', async () => {
    const page = await newPage(env, { hash: '#/chat/none' });
    await page.getByRole('heading', { name: 'This chat is not in this browser' }).waitFor();
    await page.goto(`${env.url}/#/%E0%A4%A/x`);
    await page.reload();
    await page.locator('.welcome').waitFor();
    await page.clean();
  });
});
