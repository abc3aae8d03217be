// Finds the partial sums in the graph of a rank, and has Go complete them. They are known by
// their weights, because the names of nodes differ between architectures and releases.

#include <stdlib.h>
#include <string.h>

#include "tensor.h"

bool stageioExchange(uintptr_t port, int32_t layer, size_t rows, bool routed);

static bool begins(const char * name, const char * prefix) { return strncmp(name, prefix, strlen(prefix)) == 0; }

// The scheduler surrounds the name of a copy on another device with that device's.
static bool multiplies(const tensor * x, int32_t op, const char * weights) { return x->op == op && strstr(x->src[0]->name, weights); }

// is_expert_sum matches the addition of the last of a token's weighted experts.
static bool is_expert_sum(const tap * t, const tensor * x) {
    const tensor * last = x->op == t->op.add ? x->src[1] : NULL, * all = last && last->view_src ? last->src[0] : NULL;
    if (!all || all->op != t->op.mul || last->view_offs != (size_t) (all->ne[1] - 1) * all->nb[1]) {
        return false;
    }
    while (all->op == t->op.mul || all->op == t->op.add_id) {
        all = all->src[0];
    }
    return multiplies(all, t->op.mul_mat_id, ".ffn_down_exps.weight");
}

static bool is_partial(const tap * t, const tensor * x) {
    if (t->experts) {
        return is_expert_sum(t, x);
    }
    if (multiplies(x, t->op.mul_mat, ".attn_output.weight") || multiplies(x, t->op.mul_mat, ".ssm_out.weight") || multiplies(x, t->op.mul_mat, ".ffn_down.weight")) {
        return true;
    }
    return t->shared_expert ? x->op == t->op.add && begins(x->name, "ffn_out-") : is_expert_sum(t, x);
}

// is_routing matches the final weights of a router. Which node that is depends on the model: it
// is the last of its kind before the first product of experts, in the first graph that runs.
static bool is_routing(tap * t, const tensor * x) {
    size_t stem = strcspn(x->name, "-");
    bool weights = begins(x->name, "ffn_moe_weights") && !strchr(x->name, ' ') && stem < sizeof t->routing - 1;
    if (t->routing_known) {
        return weights && begins(x->name, t->routing);
    }
    if (weights) {
        memcpy(t->routing, x->name, stem + 1);
        t->routing[stem + 1] = 0;
    }
    t->routing_known = x->op == t->op.mul_mat_id && t->routing[0];
    return false;
}

bool rank_wants(tap * t, tensor * x) {
    bool partial = is_partial(t, x), routing = t->experts && is_routing(t, x);
    t->sums += partial;
    t->routes += routing;
    if (multiplies(x, t->op.mul_mat, ".ffn_gate_inp.weight")) {
        t->router_input = x->src[1];
    } else if (begins(x->name, "ffn_moe_topk-") && !strchr(x->name, ' ')) {
        t->router_ids = x;
    }
    return (partial || routing) && x->ne[0] * x->ne[1] * x->ne[2] > 0; // the last layer computes only rows with logits
}

// route reads the inputs of the experts, then all ids, then all weights.
static bool route(tap * t, tensor * weights) {
    tensor * in = t->router_input, * ids = t->router_ids;
    size_t n = ids ? (size_t) ids->ne[1] : 0, used = t->experts_used;
    if (!in || n == 0 || n > t->rows || !has_rows(t, in, n) || ids->type != type_i32 || (size_t) ids->ne[0] != used || weights->type != type_f32 ||
        weights->nb[3] != n * used * sizeof(float)) {
        return false;
    }
    float * chosen = t->values + n * t->width;
    ((transfer) t->get)(in, t->values, 0, n * t->width * sizeof(float));
    for (size_t i = 0; i < n; i++) { // they are a strided view
        ((transfer) t->get)(ids, chosen + i * used, i * ids->nb[1], used * sizeof(int32_t));
    }
    for (size_t i = 0; i < n * used; i++) {
        int32_t id;
        memcpy(&id, chosen + i, sizeof id);
        chosen[i] = (float) id;
    }
    ((transfer) t->get)(weights, chosen + n * used, 0, weights->nb[3]);
    return stageioExchange(t->port, atoi(weights->name + strlen(t->routing)), n, true);
}

bool rank_take(tap * t, tensor * x) {
    if (!is_partial(t, x)) {
        return route(t, x);
    }
    size_t n = (size_t) (x->ne[1] * x->ne[2]), size = n * t->width * sizeof(float);
    if (n > t->rows || !has_rows(t, x, n)) {
        return false;
    }
    ((transfer) t->get)(x, t->values, 0, size);
    if (!stageioExchange(t->port, (int32_t) t->sums, n, false)) {
        return false;
    }
    ((transfer) t->set)(x, t->values, 0, size);
    return true;
}
