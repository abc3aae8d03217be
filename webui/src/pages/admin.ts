// These pages load as one chunk: they are small, and compress much better together.

export { CalcPage } from './CalcPage';
export { KVPage } from './KVPage';
export { ModelsPage } from './ModelsPage';
export { PlannerPage } from './PlannerPage';
export { RequestsPage } from './RequestsPage';
