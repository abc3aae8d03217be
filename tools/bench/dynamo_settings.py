"""Settings of Dynamo's KV router. A router's name states them: dynamo:scale=8:queue=0:order=wspt."""

import json
import re
from dataclasses import dataclass
from pathlib import Path

Value = float | bool | str
Settings = dict[str, Value]


@dataclass(frozen=True)
class Option:
    field: str  # of KvRouterConfig; "": a parameter of the two-tier policy
    flag: str  # of the frontend; for the two-tier policy, the name of the parameter
    values: tuple[Value, ...]  # that the search tries besides the default


OPTIONS = {
    "scale": Option("prefill_load_scale", "router-prefill-load-scale", (0.5, 2, 4, 8, 16, 64, 1024)),
    "credit": Option("overlap_score_credit", "router-kv-overlap-score-credit", (0.5, 1.25, 1.5, 2, 4, 8, 16, 64)),
    "decay": Option("overlap_score_credit_decay", "router-kv-overlap-score-credit-decay", (0.25, 1, 4)),
    "requests": Option("decode_active_request_weight", "router-decode-active-request-weight", (16, 64, 256, 1024)),
    "temperature": Option("router_temperature", "router-temperature", (0.05, 0.3)),
    "queue": Option("router_queue_threshold", "router-queue-threshold", (0, 1, 2, 4, 8, 16, 32)),
    "order": Option("router_queue_policy", "router-queue-policy", ("wspt",)),
    "predict": Option("router_predicted_ttl_secs", "router-predicted-ttl-secs", (5, 30)),
    "active-blocks": Option("router_track_active_blocks", "router-track-active-blocks", (False,)),
    "output-blocks": Option("router_track_output_blocks", "router-track-output-blocks", (True,)),
    "reuse": Option("router_assume_kv_reuse", "router-assume-kv-reuse", (False,)),
    "tier-balance": Option("", "balance_abs_threshold", ()),
    "tier-cache": Option("", "cache_threshold", ()),
}


def is_allowed(settings: Settings) -> bool:
    """Dynamo counts output blocks only among active ones."""
    return bool(settings.get("active-blocks", True)) or "output-blocks" not in settings


def name_of(settings: Settings) -> str:
    return ":".join(["dynamo", *(f"{key}={str(settings[key]).lower()}" for key in OPTIONS if key in settings)])


def settings_of(name: str) -> Settings:
    settings: Settings = {}
    for part in name.split(":")[1:]:
        key, _, text = part.partition("=")
        if key not in OPTIONS:
            raise SystemExit(f"router {name}: no setting {key!r}; use {', '.join(OPTIONS)}")
        try:
            settings[key] = text if key == "order" else json.loads(text)
        except ValueError:
            raise SystemExit(f"router {name}: {key} is {text!r}; use a number, true or false") from None
    return settings


def policy_file(settings: Settings, directory: Path) -> Path | None:
    """Selects the two-tier policy, if a setting belongs to it. JSON is valid YAML."""
    parameters = {OPTIONS[key].flag: value for key, value in settings.items() if not OPTIONS[key].field}
    if not parameters:
        return None
    instance = {"name": "tiers", "type": "dynamo-two-tier-cost-fn", "parameters": parameters}
    path = directory / "policy.yaml"
    path.write_text(json.dumps({"worker_selection": {"aggregated": "tiers", "instances": [instance]}}))
    return path


def config_fields(settings: Settings) -> Settings:
    return {OPTIONS[key].field: value for key, value in settings.items() if OPTIONS[key].field}


def frontend_flags(settings: Settings, directory: Path, speed: float) -> list[str]:
    flags = ["--router-mode", "kv"]
    for key, value in settings.items():
        option = OPTIONS[key]
        if isinstance(value, bool):
            flags.append(f"--{option.flag}" if value else f"--no-{option.flag}")
        elif option.field:
            flags += [f"--{option.flag}", str(float(value) / speed if key == "predict" else value)]
    if policy := policy_file(settings, directory):
        flags += ["--router-policy-config", str(policy)]
    return flags


def expected_log(settings: Settings, first_prompt_blocks: int, speed: float) -> list[str]:
    """Patterns in the log of a router that has these settings. It logs its queue, and each choice with its cost."""
    threshold = f"Some({float(settings['queue'])})" if "queue" in settings else "None"
    patterns = [rf"queue_policy={settings.get('order', 'fcfs')} .* prefill_busy_threshold_frac={re.escape(threshold)}"]
    if "predict" in settings:
        patterns.append(rf"predict-on-route .* ttl_secs={float(settings['predict']) / speed}")
    two_tier = any(not OPTIONS[key].field for key in settings)
    weight = 0.0 if two_tier else float(settings.get("scale", 1)) + bool(settings.get("active-blocks", True))
    return [*patterns, rf"Selected worker .* logit={weight * first_prompt_blocks} "]
