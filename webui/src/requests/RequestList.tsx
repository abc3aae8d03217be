import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { looks, nameOfNode, tick } from '../lib/cluster';
import { age, count, milliseconds, rate, timeOfDay } from '../lib/format';
import { displayName } from '../lib/models';
import { outcomes, speedOf, when, type RequestView, type Score } from '../lib/requests';
import { href } from '../lib/router';
import { Icon } from '../ui/Icon';
import { Stages } from '../ui/Stages';
import { Table } from '../ui/Table';
import { Steps, Timeline } from '../ui/Timeline';

/** RequestList shows each request's story and timeline. With paused, running ones show no time. */
export function RequestList({ views, paused = false }: { views: RequestView[]; paused?: boolean }): JSX.Element {
  if (views.length === 0) {
    return (
      <p class="empty">
        No requests yet. <a href={href('chat')}>Ask something</a> and watch where it goes.
      </p>
    );
  }
  return (
    <ul class="rows">
      {views.map((view) => (
        <Request key={view.id} view={view} paused={paused} />
      ))}
    </ul>
  );
}

/** headlineOf is the story. A running request has none yet, and a machine of an older release tells none. */
function headlineOf({ story, finished, lost, decode, node }: RequestView): string {
  if (story) return story.summary;
  if (lost) return `${nameOfNode(node)} did not report how this request ended.`;
  return `${finished ? (outcomes[finished.outcome] ?? finished.outcome) : 'Running'} on ${decode || nameOfNode(node)}`;
}

function Elapsed({ view: { node, at } }: { view: RequestView }): JSX.Element {
  void tick.value;
  return <>{age(Math.max(0, Date.now() - (looks.value.get(node)?.behind ?? 0) - at) / 1000)}</>;
}

function Request({ view, paused }: { view: RequestView; paused: boolean }): JSX.Element {
  const [open, setOpen] = useState(false);
  const { finished, lost, story } = view;
  const failed = lost || ['error', 'rejected'].includes(finished?.outcome ?? '');
  const speed = speedOf(view);
  const facts = [timeOfDay(when(view)), displayName(view.model), view.app && `from ${view.app}`, view.key && `key ${view.key}`, finished?.ttft && `first token ${milliseconds(1000 * finished.ttft)}`, speed && `${rate(speed)} tokens/s`];
  return (
    <li class="request">
      <div class="request-head">
        <p class="wrap">{headlineOf(view)}</p>
        <p class="hint wrap">{facts.filter(Boolean).join(' · ')}</p>
        <span class={failed ? 'badge off' : finished ? 'badge' : 'badge on'}>{lost ? 'unknown' : failed ? 'failed' : finished ? milliseconds(1000 * finished.seconds) : paused ? 'running' : <Elapsed view={view} />}</span>
        <button type="button" class="button icon-only quiet" aria-expanded={open} aria-controls={`request-${view.id}`} onClick={() => setOpen(!open)} title="Details" aria-label={`Details of the request of ${timeOfDay(when(view))}`}>
          <Icon name="right" />
        </button>
      </div>
      {story && <Timeline story={story} />}
      {finished?.warning && <p class="note warn">Warning: {finished.warning}</p>}
      <div id={`request-${view.id}`} class="request-details" hidden={!open}>
        {open && <Details view={view} />}
      </div>
    </li>
  );
}

function Details({ view }: { view: RequestView }): JSX.Element {
  const { story, finished, scores, first } = view;
  const facts = [
    `Received by ${nameOfNode(view.node)}`,
    finished && `${outcomes[finished.outcome] ?? finished.outcome}${finished.status >= 400 ? ` (${finished.status})` : ''}`,
    view.prompt && `${count(view.prompt)} tokens in`,
    finished?.completion && `${count(finished.completion)} out`,
  ];
  return (
    <>
      {story ? <Steps story={story} /> : <p class="wrap">{[view.reason, view.miss && `Cache miss: ${view.miss}`].filter(Boolean).join('. ')}</p>}
      <Stages stages={view.stages} />
      {scores.length > 1 && (
        <Table
          caption="What was expected when it arrived"
          columns={['Machine', 'First token', 'Waiting', 'Receiving KV', 'Reading']}
          rows={scores.toSorted((a, b) => Number(Boolean(a.why)) - Number(Boolean(b.why)) || a.seconds - b.seconds).map((score) => [score.node === first ? `${first} (chosen)` : score.node, ...estimatesOf(score)])}
        />
      )}
      <p class="hint wrap">
        {facts.filter(Boolean).join(' · ')} · <code>{view.id}</code>
      </p>
    </>
  );
}

function estimatesOf({ why, seconds, queue_seconds, fetch_seconds, prefill_seconds }: Score): string[] {
  return why ? [why, '–', '–', '–'] : [seconds, queue_seconds, fetch_seconds, prefill_seconds].map((time) => milliseconds(1000 * time));
}
