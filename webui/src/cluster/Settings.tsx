import { useSignal } from '@preact/signals';
import type { JSX } from 'preact';
import { getJSON, toFailure } from '../lib/api';
import { useFresh } from '../lib/fresh';
import { ResponseOrder } from '../lib/order';
import { Alert } from '../ui/Alert';
import { announce } from '../ui/announce';

interface Setting {
  name: string;
  value: string;
  default: string;
  allowed: string;
}

const responses = new ResponseOrder();

/** Settings are what all nodes share: what the planner aims at, and how requests are placed. */
export function Settings(): JSX.Element {
  const settings = useSignal<Setting[] | null>(null);
  const quorum = useSignal(true);
  const failure = useSignal<string | null>(null);
  const take = (answer: { settings: Setting[] | null; quorum: boolean }) => {
    settings.value = answer.settings?.filter(({ name }) => name !== 'default_model') ?? []; // that is on the Models page
    quorum.value = answer.quorum;
    failure.value = null;
  };
  useFresh(async (signal) => {
    const current = responses.begin();
    try {
      const answer = await getJSON<Parameters<typeof take>[0]>('/admin/cluster/settings', { background: true, signal });
      if (current()) take(answer);
    } catch (err) {
      if (!signal.aborted) failure.value = toFailure(err).message;
    }
  });
  return (
    <section class="card settings" aria-label="Cluster settings">
      <h2>Cluster settings</h2>
      {failure.value && <p class="note warn">{failure.value}</p>}
      {!quorum.value && <p class="note warn">Settings cannot change until the machines have elected a planner.</p>}
      {settings.value?.map((setting) => (
        <SettingForm key={setting.name} setting={setting} off={!quorum.value} done={take} />
      ))}
    </section>
  );
}

const labels: Record<string, string> = {
  slo_ttft_ms: 'First token: target in ms',
  slo_itl_ms: 'Each further token: target in ms',
  disagg: 'Read prompts on other machines',
  planner: 'Assign roles',
  preload: 'Load models ahead of time',
  preset: 'Choose a machine',
};

const choiceWords: Record<string, string> = {
  auto: 'when it helps',
  advise: 'only advise',
  wake: 'on, and wake machines',
  cost: 'by expected time',
  dynamo: 'as NVIDIA Dynamo does',
  'round-robin': 'in turn',
  random: 'at random',
  'least-loaded': 'by least load',
};

/** Only benchmarks want this, so it is offered only while it is set. */
const baseline = 'random';

const wordFor = (choice: string): string => choiceWords[choice] ?? choice;

function SettingForm({ setting: { name, value, default: standard, allowed }, off, done }: { setting: Setting; off: boolean; done: (answer: { settings: Setting[]; quorum: boolean }) => void }) {
  const draft = useSignal<string | null>(null);
  const failure = useSignal<string | null>(null);
  const choices = allowed.startsWith('one of ') ? allowed.slice('one of '.length).split(', ').filter((choice) => choice === value || choice !== baseline) : null;
  const id = `setting-${name.replaceAll('_', '-')}`;
  const save = async (to: string) => {
    failure.value = null;
    try {
      done(await getJSON('/admin/cluster/settings', { json: { name, value: to } }));
      responses.discardPending();
      if (draft.value === to) draft.value = null;
      announce(`${labels[name] ?? name} is ${to}`);
    } catch (err) {
      failure.value = toFailure(err).message;
    }
  };
  const submit = (event: Event) => {
    event.preventDefault();
    if (draft.value !== null && draft.value !== value) void save(draft.value);
  };
  return (
    <form class="setting" onSubmit={submit}>
      <label for={id} title={`tandem cluster set ${name}`}>{labels[name] ?? name}</label>
      <div class="row">
        {choices ? (
          <select id={id} value={draft.value ?? value} disabled={off} aria-describedby={`${id}-hint`} onChange={(event) => (draft.value = event.currentTarget.value)}>
            {choices.map((choice) => (
              <option key={choice} value={choice}>{wordFor(choice)}</option>
            ))}
          </select>
        ) : (
          <input id={id} type="text" inputMode="numeric" value={draft.value ?? value} disabled={off} autocomplete="off" aria-describedby={`${id}-hint`} onInput={(event) => (draft.value = event.currentTarget.value)} />
        )}
        <button type="submit" class="button" disabled={off || draft.value === null || draft.value === value} aria-label={`Save ${labels[name] ?? name}`}>
          Save
        </button>
      </div>
      <p id={`${id}-hint`} class="hint">
        Default: {wordFor(standard)}
      </p>
      <Alert text={failure.value} />
    </form>
  );
}
