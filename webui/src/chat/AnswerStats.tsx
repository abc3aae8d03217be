import { useState } from 'preact/hooks';
import { count, milliseconds, plural, rate } from '../lib/format';
import { withoutLatest } from '../lib/models';
import { Steps, Timeline } from '../ui/Timeline';
import type { LiveAnswer } from './live';
import type { Stats } from './types';

/** LiveStats is the speed of a running answer; pieces stand for tokens until the node has counted them. */
export function LiveStats({ live }: { live: LiveAnswer }) {
  const pieces = live.pieces.value;
  const speed = live.speed();
  return (
    <p class="stats" aria-hidden="true">
      {pieces > 0 && `about ${plural(pieces, 'token')}`}
      {speed > 0 && ` · ${rate(speed)} tokens/s`}
    </p>
  );
}

/** AnswerStats says which machines did what for an answer. Its timeline is drawn on demand. */
export function AnswerStats({ stats, model }: { stats: Stats; model: string }) {
  const [open, setOpen] = useState(false);
  const { story, node, reason } = stats;
  return (
    <div class="stats">
      {(story || reason) && (
        <details class="story" onToggle={(event) => setOpen(event.currentTarget.open)}>
          <summary>{story?.summary ?? `Sent to ${node ?? 'a machine'}.`}</summary>
          {open && story && <Timeline story={story} />}
          {open && (story ? <Steps story={story} /> : <p>{reason}</p>)}
        </details>
      )}
      <p>{summary(stats, model)}</p>
      {stats.warning && <p class="note warn">Warning: {stats.warning}</p>}
    </div>
  );
}

export function summary(stats: Stats, model = ''): string {
  return [firstToken(stats), speed(stats), tokens(stats), withoutLatest(model)].filter((part) => part !== '').join(' · ');
}

function firstToken({ firstMs }: Stats): string {
  return firstMs === undefined ? '' : `first token ${milliseconds(firstMs)}`;
}

export function speed({ completionTokens, pieces, decodeMs }: Stats): string {
  const tokens = completionTokens ?? pieces ?? 0;
  if (tokens < 2 || !decodeMs) return '';
  return `${rate(((tokens - 1) * 1000) / decodeMs)} tokens/s`;
}

function tokens({ promptTokens, cachedTokens, completionTokens, pieces }: Stats): string {
  if (completionTokens === undefined || promptTokens === undefined) return pieces ? `about ${plural(pieces, 'token')}` : '';
  const cached = cachedTokens ? ` (${count(cachedTokens)} cached)` : '';
  return `${count(promptTokens)} in${cached}, ${count(completionTokens)} out`;
}
