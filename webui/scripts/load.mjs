// Measures how heavy the page is and how soon it can be used, on this machine and as
// on a phone (a processor four times slower, 10 Mbit/s, 40 ms round trip): the first
// visit with nothing cached, and the second.
//
//   BASE_URL=http://127.0.0.1:9494 npm run load      of a node that runs
//   NODE_BINARY=../bin/node npm run load             of three that it starts
//
// "usable" is when what a person came for is there: the field for a question with a
// model chosen, or what the nodes told; and no task blocks the page any more.

import { resolve } from 'node:path';
import { start } from '../e2e/harness.mjs';
import { startNodes } from '../e2e/nodes.mjs';

const rounds = Number(process.env.ROUNDS ?? 7);
const there = {
  chat: '.model-select select',
  cluster: '.tile',
  requests: '.request, .empty',
  kv: '.figures',
  models: '.card.model',
  planner: '.setting',
  connect: '.code',
};
const machines = {
  'this machine': {},
  'as on a phone': { cpu: 4, net: { offline: false, latency: 40, downloadThroughput: 1.25e6, uploadThroughput: 1.25e6 } },
};

const median = (values) => values.toSorted((a, b) => a - b)[Math.floor(values.length / 2)];

/** visit opens a page in a context and tells bytes and times in ms. */
async function visit(context, url, name, { cpu, net }) {
  const page = await context.newPage();
  const debug = await context.newCDPSession(page);
  await debug.send('Network.enable');
  let [sent, files] = [0, 0];
  const paths = new Map();
  debug.on('Network.responseReceived', ({ requestId, response }) => paths.set(requestId, new URL(response.url).pathname));
  debug.on('Network.loadingFinished', ({ requestId, encodedDataLength }) => {
    if (!/^\/(ui\/.*)?$/.test(paths.get(requestId) ?? '')) return; // what the nodes tell is no part of the page
    sent += encodedDataLength;
    files++;
  });
  if (cpu) await debug.send('Emulation.setCPUThrottlingRate', { rate: cpu });
  if (net) await debug.send('Network.emulateNetworkConditions', net);
  await page.addInitScript((selector) => {
    window.times = { paint: 0, there: 0, busy: 0 };
    new PerformanceObserver((list) => (window.times.busy = Math.max(...list.getEntries().map((task) => task.startTime + task.duration)))).observe({ type: 'longtask', buffered: true });
    new MutationObserver((_, observer) => {
      if (!document.querySelector(selector)) return;
      observer.disconnect();
      requestAnimationFrame(() => setTimeout(() => (window.times.there = performance.now())));
    }).observe(document, { childList: true, subtree: true });
  }, there[name]);
  await page.goto(`${url}/#/${name}`);
  await page.waitForFunction(() => window.times.there > 0 && performance.now() > Math.max(window.times.there, window.times.busy) + 300);
  const times = await page.evaluate(() => ({ paint: performance.getEntriesByName('first-contentful-paint')[0]?.startTime ?? 0, usable: Math.max(window.times.there, window.times.busy) }));
  await page.close();
  return { ...times, sent, files };
}

const cluster = process.env.BASE_URL ? null : await startNodes(resolve(process.env.NODE_BINARY ?? '../bin/node'), { net: process.env.NET ?? '127.0.4', flags: ['--model', 'tandem-tiny'] });
try {
  const env = await start(cluster?.url(1));
  try {
    console.log('| page | where | first visit: kB in files | painted | usable | second visit: kB | usable |');
    console.log('|---|---|---|---|---|---|---|');
    for (const [where, machine] of Object.entries(machines)) {
      for (const name of Object.keys(there)) {
        const [first, second] = [[], []];
        for (let round = 0; round < rounds; round++) {
          const context = await env.browser.newContext({ viewport: { width: 1280, height: 800 } });
          first.push(await visit(context, env.url, name, machine));
          second.push(await visit(context, env.url, name, machine));
          await context.close();
        }
        const of = (list, field) => median(list.map((one) => one[field]));
        const kb = (list) => (of(list, 'sent') / 1000).toFixed(1);
        console.log(`| ${name} | ${where} | ${kb(first)} in ${of(first, 'files')} | ${of(first, 'paint').toFixed(0)} ms | ${of(first, 'usable').toFixed(0)} ms | ${kb(second)} | ${of(second, 'usable').toFixed(0)} ms |`);
      }
    }
  } finally {
    await env.close();
  }
} finally {
  await cluster?.stop();
}
