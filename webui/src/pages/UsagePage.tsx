import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { Contribution, PeriodChoice } from '../cluster/Contribution';
import { LastHour } from '../cluster/LastHour';
import { here, nodes, useLive } from '../lib/cluster';
import { useUsage, type Period } from '../lib/usage';
import { Page } from './Page';

/** UsagePage shows who did the work, and what each machine gained. */
export function UsagePage(): JSX.Element {
  useLive();
  const [period, setPeriod] = useState<Period>('week');
  const usage = useUsage(period);
  return (
    <Page title="Usage" actions={<PeriodChoice period={period} choose={setPeriod} />}>
      <Contribution usage={usage} />
      {here.value && <LastHour seen={nodes.value} />}
    </Page>
  );
}
